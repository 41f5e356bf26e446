import { Gate } from "./async.js";

export const maxLongPolls = 128;
/** Waiters further back in a key's queue are not granted soon, and move up as the others are. */
export const maxLongPollsPerKey = 32;

/** Admits the oldest waiters to long polls, which need a connection each. The others keep their places with short polls. */
export class LongPolls {
  readonly #all = new Gate(maxLongPolls);
  readonly #keys = new Map<string, { gate: Gate; waiters: number }>();

  /** Calls `admit` when it is the waiter's turn, which may be now. Returns a function to call once, when it leaves. */
  join(key: string, admit: () => void): () => void {
    const line = this.#keys.get(key) ?? { gate: new Gate(maxLongPollsPerKey), waiters: 0 };
    this.#keys.set(key, line);
    line.waiters++;
    let leaveAll = (): void => undefined;
    const leaveKey = line.gate.join(() => (leaveAll = this.#all.join(admit)));
    return () => {
      leaveAll();
      leaveKey();
      if (--line.waiters === 0) this.#keys.delete(key);
    };
  }
}
