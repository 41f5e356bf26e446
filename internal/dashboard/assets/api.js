// Calls the server. The bearer token is not a cookie, so other sites cannot make the browser send it.

const timeoutMs = 15000;

export const credentials = {
  get: () => sessionStorage.getItem("dlm-token"),
  set: (token) => sessionStorage.setItem("dlm-token", token),
  clear: () => sessionStorage.removeItem("dlm-token"),
};

/** Returns { body } or { error, status }; status is 0 without a response. With a request, it posts. */
export async function call(path, request) {
  // Behind a proxy that replaces Host, the server cannot otherwise tell that the request is same-origin.
  const headers = { "Content-Type": "application/json", "Dlm-Page-Origin": location.origin };
  if (credentials.get()) headers.Authorization = `Bearer ${credentials.get()}`;
  try {
    const response = await fetch(`api/${path}`, {
      method: request ? "POST" : "GET", headers, body: JSON.stringify(request), signal: AbortSignal.timeout(timeoutMs),
    });
    if (response.ok) return { body: await response.json() };
    const { message } = await response.json().catch(() => ({}));
    return { error: message ?? `HTTP status ${response.status}`, status: response.status };
  } catch {
    return { error: "The dashboard server is not responding.", status: 0 };
  }
}
