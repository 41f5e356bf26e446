import type { Clock } from "./clock.js";

/** How often a call that keeps failing repeats its warning. */
export const warningIntervalMs = 60_000;

export function warn(message: string): void {
  process.emitWarning(message, "DlmWarning");
}

/** Is called with the latest failure of a call that has been failing for seconds, and goes on. */
export type OnOutage = (error: Error) => void;

export function warnOfRetries(key: string): OnOutage {
  return (error) => warn(`retrying ${JSON.stringify(key)}: ${error.message}`);
}

/** Lets the concurrent requests of one call share a warning. */
export function throttled(clock: Clock, onOutage: OnOutage): OnOutage {
  let quietUntil = -Infinity;
  return (error) => {
    if (clock.now() < quietUntil) return;
    quietUntil = clock.now() + warningIntervalMs / 2; // each request's next warning is due about an interval later
    onOutage(error);
  };
}

export function warnUnreleased(keys: readonly string[], why: string): void {
  warn(`the lock on ${keys.map((key) => JSON.stringify(key)).join(", ")} may remain until its TTL ends: ${why}`);
}
