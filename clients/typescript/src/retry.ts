import type { Failure } from "./wire";

/** How long a call is retried. It covers an election. */
export const retryBudgetMs = 10_000;

/** Returns the pause after this many failures in a row. The first retry is immediate: the connection may only have been stale. */
export function backoffMs(failures: number, random: number): number {
  return failures <= 1 ? 0 : Math.min(50 * 2 ** (failures - 2), 500) * (1 - random / 2);
}

export interface Patience {
  /** How long failures in a row are retried. */
  outageMs: number;
  /** The same for refusals, which are in any case tried on each node. */
  refusalMs: number;
}

/** Decides whether one call is retried. It does no I/O and reads no clock. */
export class Retry {
  failures = 0;
  #failingSince = 0;
  #refusals = 0;
  #refusedSince = 0;

  /** Records a failure at `now`, and reports whether to try again. */
  allows(failure: Failure, now: number, nodes: number, { outageMs, refusalMs }: Patience): boolean {
    if (this.failures++ === 0) this.#failingSince = now;
    if (failure.kind === "final") return false;
    if (failure.kind !== "refused" && failure.kind !== "outdated") return now - this.#failingSince < outageMs;
    if (this.#refusals++ === 0) this.#refusedSince = now;
    return this.#refusals <= nodes || now - this.#refusedSince < refusalMs;
  }
}
