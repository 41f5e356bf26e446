import { backendKey, Client } from "./client.js";
import { InvalidError, type LossReason } from "./errors.js";
import { Memory } from "./memory.js";

/**
 * A Client for tests, which keeps its locks in memory and reads no environment variable. Locks exclude each other as they do on
 * the daemon, but never expire. Each FakeClient has its own keys, and fake timers control `waitMs`, `minHoldMs` and
 * `windowMs`.
 */
export class FakeClient extends Client {
  readonly #memory: Memory;

  constructor() {
    const memory = new Memory();
    super(undefined, { [backendKey]: memory });
    this.#memory = memory;
  }

  /** Signals the loss of each lock on the key, and then passes the key to its waiters. Throws InvalidError if it is free. */
  lose(key: string, reason: Exclude<LossReason, "closed"> = "gone"): void {
    if (!this.#memory.lose(key, reason)) throw new InvalidError(`cannot lose ${JSON.stringify(key)}: nobody holds it`);
  }
}
