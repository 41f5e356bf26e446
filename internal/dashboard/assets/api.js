// Calls the server. The bearer token is not a cookie, so other sites cannot make the browser send it.

/** @import { Result } from "../types.js" */

const timeoutMs = 15000;

export const credentials = {
  get: () => sessionStorage.getItem("dlm-token"),
  set: (/** @type {string} */ token) => sessionStorage.setItem("dlm-token", token),
  clear: () => sessionStorage.removeItem("dlm-token"),
};

/**
 * With a request, it posts.
 * @template T
 * @param {string} path
 * @param {{ request?: object, signal?: AbortSignal }} options
 * @returns {Promise<Result<T>>}
 */
export async function call(path, { request, signal }) {
  // Behind a proxy that replaces Host, the server cannot otherwise tell that the request is same-origin.
  const headers = new Headers({ "Content-Type": "application/json", "Dlm-Page-Origin": location.origin });
  const token = credentials.get();
  if (token) headers.set("Authorization", `Bearer ${token}`);
  const timeout = AbortSignal.timeout(timeoutMs);
  try {
    const response = await fetch(`api/${path}`, {
      method: request ? "POST" : "GET", headers, body: request ? JSON.stringify(request) : null,
      signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
    });
    /** @type {Promise<unknown>} */
    const json = response.json();
    if (response.ok) return { body: /** @type {T} */ (await json) };
    const { message } = /** @type {{ message?: string }} */ (await json.catch(() => ({})));
    return { error: message ?? `HTTP status ${response.status}`, status: response.status };
  } catch {
    return { error: "The dashboard server is not responding.", status: 0 };
  }
}

/** @param {number | undefined} status */
export const refused = (status) => status === 400 || status === 401 || status === 403;

/**
 * Calls until the signal aborts or the server refuses, and passes each result on.
 * @template T
 * @param {string} path
 * @param {{ signal: AbortSignal, intervalMs: number, once: boolean, whileHidden: boolean }} options
 * @param {(result: Result<T>) => void} receive
 */
export async function poll(path, { signal, intervalMs, once, whileHidden }, receive) {
  for (;;) {
    /** @type {Result<T>} */
    const result = await call(path, { signal }); // fails at once after an abort
    if (signal.aborted) return;
    receive(result);
    if (once || refused(result.status)) return;
    await new Promise((resolve) => setTimeout(resolve, intervalMs));
    if (document.hidden && !whileHidden) {
      await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true, signal }));
    }
  }
}
