import { warningIntervalMs } from "./warnings.js";
import type { Failure } from "./wire.js";

/** How long a call is retried. It covers an election. */
export const retryBudgetMs = 10_000;

/** How long a call fails before it warns. An election takes less. */
const firstWarningMs = 3000;

/** Returns the pause after this many failures in a row. The first retry is immediate: the connection may only have been stale. */
export function backoffMs(failures: number, random: number): number {
  return failures <= 1 ? 0 : Math.min(50 * 2 ** (failures - 2), 500) * (1 - random / 2);
}

/** Returns the pause that a server has asked for. A node that fails cannot speak for the others, so they are tried first. */
export function askedMs(failure: Failure, failures: number, nodes: number): number {
  return failure.kind === "busy" || failures >= nodes ? (failure.timing.retryAfterMs ?? 0) : 0;
}

/** Returns the backoff, or the pause that a server has asked for plus up to a half, so that its clients return apart. */
export function pauseMs(failures: number, asked: number, random: number): number {
  return Math.max(backoffMs(failures, random), asked * (1 + random / 2));
}

export interface Patience {
  /** How long failures in a row are retried. */
  outageMs: number;
  /** The same for refusals, which are in any case tried on each node. */
  refusalMs: number;
  /** The longest pause before the next attempt, whatever a server asks for. */
  maxPauseMs: number;
}

/** Decides whether one call is retried. It does no I/O and reads no clock. */
export class Retry {
  failures = 0;
  #failingSince = 0;
  #refusals = 0;
  #refusedSince = 0;
  #warnAt: number | undefined;

  /** Records a failure at `now`. Returns the pause before the next attempt, or undefined if there is to be none. */
  next(failure: Failure, now: number, nodes: number, random: number, patience: Patience): number | undefined {
    if (this.failures++ === 0) this.#failingSince = now - (failure.timing.silentMs ?? 0);
    if (failure.kind === "final") return undefined;
    // These do not come from a stale connection, so they get no immediate retry.
    if (failure.kind === "busy" || failure.timing.silentMs) this.failures = Math.max(this.failures, 2);
    const asked = askedMs(failure, this.failures, nodes);
    const pause = Math.min(pauseMs(this.failures, asked, random), patience.maxPauseMs);
    if (failure.kind !== "refused" && failure.kind !== "outdated")
      return now + Math.min(asked, pause) - this.#failingSince < patience.outageMs ? pause : undefined;
    if (this.#refusals++ === 0) this.#refusedSince = now;
    return this.#refusals <= nodes || now - this.#refusedSince < patience.refusalMs ? pause : undefined;
  }

  /** Reports whether to warn of the failures now, because a warning is due by the end of the pause that `next` has returned. */
  shouldWarn(now: number, pause: number): boolean {
    if (now + pause < (this.#warnAt ?? this.#failingSince + firstWarningMs)) return false;
    this.#warnAt = now + warningIntervalMs;
    return true;
  }
}
