import type { Clock } from "./clock.js";

/** The most that a stall of any length adds to the running time. */
const beatMs = 250;

/**
 * Counts only the time in which the event loop could have read a response. Timeouts use it, so that a stall of the program is
 * not taken for a node's failure. The deadlines of locks and tickets never do: the store's time goes on.
 */
export class RunningClock implements Clock {
  #stalledMs = 0;
  /** When the next heartbeat is due. The time by which it is late is a stall. It beats only while there are timers. */
  #beatAt = Infinity;
  readonly #timers = new Set<unknown>();

  constructor(private readonly clock: Clock) {}

  now(): number {
    return Math.min(this.clock.now(), this.#beatAt) - this.#stalledMs;
  }

  timer(at: number, fn: () => void, background?: boolean): () => void {
    let cancel = (): void => undefined;
    const stop = (): void => {
      this.#timers.delete(stop);
      cancel();
    };
    const arm = (): void => {
      cancel = this.clock.timer(at + this.#stalledMs, check, background);
    };
    const check = (): void => {
      if (at + this.#stalledMs > Math.min(this.clock.now(), this.#beatAt)) {
        arm();
        return;
      }
      stop();
      fn();
    };
    this.#timers.add(stop);
    if (this.#beatAt === Infinity) this.#beat();
    arm();
    return stop;
  }

  random(): number {
    return this.clock.random();
  }

  #beat(): void {
    const now = this.clock.now();
    this.#stalledMs += Math.max(now - this.#beatAt, 0);
    this.#beatAt = this.#timers.size > 0 ? now + beatMs : Infinity;
    if (this.#timers.size > 0) this.clock.timer(this.#beatAt, () => this.#beat(), true);
  }
}
