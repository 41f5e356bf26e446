import { backoffMs } from "./retry";
import type { Term } from "./wire";

/** The shortest timeout of a renewal, and the shortest pause before a second retry. */
const minTimeoutMs = 25;
const minPauseMs = 5;

/** Decides when a lock expires and when it is renewed. It does no I/O and reads no clock. */
export class Lease {
  /** The store certainly keeps the lock until then. */
  validUntil = -Infinity;
  /** When the next renewal is due. */
  renewAt = Infinity;
  #failures = 0;

  constructor(
    readonly ttlMs: number,
    /** How long before `validUntil` the holder must stop. */
    private readonly graceMs: number,
    term: Term,
    now: number,
  ) {
    this.#apply(term, now);
  }

  get deadline(): number {
    return this.validUntil - this.graceMs;
  }

  expired(now: number): boolean {
    return now >= this.deadline;
  }

  /** Reports whether the renewal is due so soon that it should join a batch that leaves at `now` anyway. */
  joinsBatch(now: number): boolean {
    return this.renewAt <= now + this.ttlMs / 12;
  }

  /** Returns the timeout of a renewal that is sent at `now`. It leaves time to try another node. */
  timeoutMs(now: number): number {
    return Math.max((this.deadline - now) / 2, minTimeoutMs);
  }

  /** Applies a renewal whose response arrived at `now`. It never shortens the lease, and never revives an expired one. */
  renewed(term: Term, now: number): void {
    if (!this.expired(now)) this.#apply(term, now);
  }

  /** Schedules the retry of a failed renewal. Retries back off, but become more frequent as the deadline approaches. */
  failed(now: number, random: number): void {
    this.renewAt = now + Math.min(backoffMs(++this.#failures, random), Math.max((this.deadline - now) / 8, minPauseMs));
  }

  #apply({ sent, validForMs }: Term, now: number): void {
    this.validUntil = Math.max(this.validUntil, sent + validForMs);
    // On stores whose sessions are shorter than the TTL, less remains. Half of that is kept for retries.
    this.renewAt = Math.min(sent + this.ttlMs / 3, (now + this.deadline) / 2);
    this.#failures = 0;
  }
}
