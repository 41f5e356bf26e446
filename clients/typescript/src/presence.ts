// Makes a standby appear in listings, by holding a shared lock on a key beside the tick's.

import { onAbort } from "./async.js";
import type { Backend } from "./backend.js";
import type { Claim } from "./claim.js";
import { discard } from "./grant.js";
import { standbyRole, withRole } from "./roles.js";

/** It is no longer than ttlCheckSuffix, for which a tick's key has room. */
const standbySuffix = "/standbys";

/** Nothing else depends on the lock, so it is taken in the background and errors are ignored. */
export class Presence {
  readonly #claim: Claim;
  /** It is set while the lock is held or requested. */
  #holding: AbortController | undefined;
  #retryAt = -Infinity;
  #released: Promise<void> = Promise.resolve();

  constructor(
    private readonly backend: Backend,
    tick: Claim,
  ) {
    this.#claim = { ...tick, key: tick.key + standbySuffix, shared: true, label: withRole(tick.label, standbyRole) };
  }

  /** Takes the lock unless it is held or requested. A failure is retried after a TTL. */
  show(): void {
    const now = this.backend.clock.now();
    if (this.#holding || now < this.#retryAt) return;
    this.#retryAt = now + this.#claim.ttlMs;
    const holding = (this.#holding = new AbortController());
    this.#released = this.#hold(holding.signal).finally(() => {
      if (this.#holding === holding) this.#holding = undefined;
    });
  }

  /** Starts to release the lock. */
  hide(): void {
    this.#holding?.abort();
    this.#holding = undefined;
    this.#retryAt = -Infinity;
  }

  /** Releases the lock, and waits for that. */
  close(): Promise<void> {
    this.hide();
    return this.#released;
  }

  async #hold(signal: AbortSignal): Promise<void> {
    const grant = await this.backend.acquire(this.#claim, signal).catch(() => undefined);
    if (!grant) return;
    await new Promise<void>((resolve) => {
      grant.onEnd(resolve);
      onAbort(signal, resolve);
    });
    await discard(grant);
  }
}
