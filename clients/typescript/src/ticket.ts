/** Decides how soon a waiter must call again to keep its place in the queue. It does no I/O and reads no clock. */
export class Ticket {
  #lapsesAt = Infinity;
  /** The time that the daemon's last response allowed. */
  #allowedMs = Infinity;

  /** Records a response that the daemon sent at `at` or later. A `resumeWithinMs` of 0 means that there is no ticket. */
  refreshed(at: number, resumeWithinMs: number): void {
    this.#allowedMs = resumeWithinMs || Infinity;
    this.#lapsesAt = at + this.#allowedMs;
  }

  /** Returns how long the next poll may wait, or be put off. Slow responses shorten it. */
  pollMs(now: number): number {
    return Math.max((this.#lapsesAt - now) / 2, 0);
  }

  /** How long a response may be overdue, so that a hedge still comes in time after a poll that was put off. */
  get patienceMs(): number {
    return this.#allowedMs / 3;
  }

  /**
   * Returns the longest pause after a failure at `at`: half of what is left. When little is left, the calls slow down
   * again. They still come in time to get a lapsed place back.
   */
  maxPauseMs(at: number): number {
    const leftMs = this.#lapsesAt - at;
    return (leftMs > this.#allowedMs / 8 ? leftMs : this.#allowedMs) / 2;
  }
}
