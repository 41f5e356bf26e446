import { uptime } from "node:os";

/** A source of time, in milliseconds from an arbitrary origin. */
export interface Clock {
  now(): number;
  /** Calls fn once now() has reached `at`, and returns a function that cancels that. A background timer lets the process exit. */
  timer(at: number, fn: () => void, background?: boolean): () => void;
  /** Returns a number in [0, 1), for jitter. */
  random(): number;
}

/** The longest single setTimeout. Timers stop during a suspend, and overflow after 24.8 days. */
const tickMs = 250;
const uptimeResolutionMs = 10;

/**
 * Returns a monotonic clock that includes the time for which the machine was suspended.
 * `sinceBoot` counts that time. It is needed on Linux, where `monotonic` does not.
 */
export function systemClock(
  monotonic = (): number => performance.now(),
  sinceBoot = process.platform === "linux" ? (): number => uptime() * 1000 : (): number => 0,
): Clock {
  // The order of the readings makes `slept` a lower bound, so that it never ends a lock early.
  const offset = -monotonic() + sinceBoot() + uptimeResolutionMs;
  let slept = 0;
  let sampledAt = 0;
  const now = (): number => {
    // sinceBoot costs system calls. The wall clock only decides when to call it: a suspend that it can resolve always changes it.
    if (Math.abs(Date.now() - sampledAt) >= uptimeResolutionMs) {
      sampledAt = Date.now();
      slept = Math.max(slept, sinceBoot() - monotonic() - offset);
    }
    return monotonic() + slept;
  };
  const timer: Clock["timer"] = (at, fn, background) => {
    let handle: NodeJS.Timeout;
    const arm = (): void => {
      handle = setTimeout(() => (now() < at ? arm() : fn()), Math.max(Math.min(at - now(), tickMs), 1));
      if (background) handle.unref();
    };
    arm();
    return () => clearTimeout(handle);
  };
  return { now, timer, random: Math.random };
}
