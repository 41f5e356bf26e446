import type { Clock } from "./clock.js";

// One listener per signal: Node.js warns of a leak from the eleventh on.
const callbacks = new WeakMap<AbortSignal, Set<() => void>>();

/** Calls fn when the signal aborts, or now if it has. Returns a function that cancels that. */
export function onAbort(signal: AbortSignal | undefined, fn: () => void): () => void {
  if (signal?.aborted) fn();
  if (!signal || signal.aborted) return () => undefined;
  const set = callbacks.get(signal) ?? new Set();
  if (!callbacks.has(signal)) {
    callbacks.set(signal, set);
    signal.addEventListener("abort", () => set.forEach((callback) => callback()), { once: true });
  }
  set.add(fn);
  return () => set.delete(fn);
}

/** Settles as the promise does, or rejects with the signal's reason if that comes first. */
export function abortable<T>(promise: Promise<T>, signal: AbortSignal): Promise<T> {
  return new Promise((resolve, reject) => {
    const cancel = onAbort(signal, () => reject(signal.reason as Error));
    promise.finally(cancel).then(resolve, reject);
  });
}

/** Settles as the promise does, or resolves to undefined at the given time if that comes first. */
export function until<T>(clock: Clock, at: number, promise: Promise<T>): Promise<T | undefined> {
  return new Promise((resolve, reject) => {
    promise.finally(clock.timer(at, () => resolve(undefined))).then(resolve, reject);
  });
}

export async function sleep(clock: Clock, ms: number, signal: AbortSignal, background = false): Promise<void> {
  let cancel = (): void => undefined;
  const elapsed = new Promise<void>((resolve) => (cancel = clock.timer(clock.now() + ms, resolve, background)));
  await abortable(elapsed, signal).finally(cancel);
}

/** Admits a fixed number of callers at a time, in order of arrival. */
export class Gate {
  #free: number;
  readonly #queue = new Set<() => void>();

  constructor(size: number) {
    this.#free = size;
  }

  /** Calls `admit` when it is the caller's turn, which may be now. Returns a function that leaves the gate or its queue. */
  join(admit: () => void): () => void {
    let inside = false;
    const enter = (): void => {
      this.#queue.delete(enter);
      this.#free--;
      inside = true;
      admit();
    };
    if (this.#free > 0) enter();
    else this.#queue.add(enter);
    return () => {
      this.#queue.delete(enter);
      if (!inside) return;
      inside = false;
      this.#free++;
      const [next] = this.#queue;
      next?.();
    };
  }

  /** Resolves to a function that leaves the gate. Calling that again does nothing. */
  async enter(signal: AbortSignal): Promise<() => void> {
    signal.throwIfAborted();
    let leave = (): void => undefined;
    try {
      await abortable(new Promise<void>((admit) => (leave = this.join(admit))), signal);
    } catch (error) {
      leave();
      throw error;
    }
    return leave;
  }
}
