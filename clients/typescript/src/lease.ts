import { askedMs, backoffMs, pauseMs } from "./retry.js";
import type { Failure, Term } from "./wire.js";

/** The shortest pause before a second retry. */
const minPauseMs = 5;

/** Decides when a lock expires and when it is renewed. It does no I/O and reads no clock. */
export class Lease {
  /** The store certainly keeps the lock until then. */
  validUntil = -Infinity;
  /** When the next renewal is due. */
  renewAt = Infinity;
  /** Why the latest renewal failed, or "". */
  failure = "";
  #failures = 0;
  /** The grace period of the latest term. */
  #graceMs = 0;
  /** The time from the latest response to the next renewal, without jitter. */
  #intervalMs = 0;

  constructor(
    readonly ttlMs: number,
    /** How long before `validUntil` the holder must stop. */
    private readonly grace: { graceMs: number; minGraceMs: number },
    term: Term,
    now: number,
  ) {
    this.#apply(term, now);
  }

  get deadline(): number {
    return this.validUntil - this.#graceMs;
  }

  expired(now: number): boolean {
    return now >= this.deadline;
  }

  /** Reports whether the renewal is due so soon that it should join a batch that leaves at `now` anyway. */
  joinsBatch(now: number): boolean {
    return this.renewAt <= now + this.ttlMs / 12;
  }

  /** Returns the longest time from `at` to the next request. It leaves as much for that request. */
  maxPauseMs(at: number): number {
    return Math.max((this.deadline - at) / 2, this.ttlMs / 60);
  }

  /** Brings the next renewal forward by up to a quarter of its interval, so that clients that started together drift apart. */
  spread(random: number): void {
    this.renewAt -= (this.#intervalMs * random) / 4;
  }

  /** Applies a renewal whose response arrived at `now`. It never shortens the lease, and never revives an expired one. */
  renewed(term: Term, now: number, random: number): void {
    if (this.expired(now)) return;
    this.#apply(term, now);
    this.spread(random);
  }

  /** Schedules the retry of a failed renewal. Retries back off, but become more frequent as the deadline approaches. */
  failed(failure: Failure, now: number, nodes: number, random: number): void {
    this.failure = failure.message;
    this.#failures++;
    const backoff = Math.min(backoffMs(this.#failures, random), Math.max((this.deadline - now) / 8, minPauseMs));
    const asked = Math.min(pauseMs(0, askedMs(failure, this.#failures, nodes), random), this.maxPauseMs(now));
    this.renewAt = now + Math.max(backoff, asked);
  }

  /** Shortens the grace period of a term, to leave the renewal twice the time of the response that arrived at `now`. */
  #graceFor(termMs: number, now: number): number {
    const tookMs = now - (this.validUntil - termMs);
    const spareMs = (termMs * 2) / 3 - 2 * tookMs;
    return Math.max(this.grace.minGraceMs, Math.min(this.grace.graceMs, spareMs));
  }

  #apply({ sent, validForMs }: Term, now: number): void {
    const promised = this.deadline;
    this.validUntil = Math.max(this.validUntil, sent + validForMs);
    this.#graceMs = Math.min(this.#graceFor(Math.min(this.ttlMs, validForMs), now), this.validUntil - promised);
    // On stores whose sessions are shorter than the TTL, less remains. Half of that is kept for retries.
    this.renewAt = Math.min(sent + this.ttlMs / 3, (now + this.deadline) / 2);
    this.#intervalMs = Math.max(this.renewAt - now, 0);
    this.#failures = 0;
    this.failure = "";
  }
}
