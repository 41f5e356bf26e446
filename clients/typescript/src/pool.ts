// Acquires any one of a pool's items. The rules are those of AcquireAny in the Go package.

import { onAbort } from "./async.js";
import type { Backend } from "./backend.js";
import type { Claim, PoolClaim } from "./claim.js";
import { HeldError, InvalidError, PermissionDeniedError, RateLimitedError, UnavailableError } from "./errors.js";
import { discard, type Grant, keepUnlessAborted } from "./grant.js";

/** How long a caller that dies at the front of the queue blocks the pool. */
const turnTtlMs = 10_000;

/** One call's search for an item. It settles when it has released or withdrawn all its other requests. */
export class PoolRequest {
  readonly #end: number;

  constructor(
    private readonly backend: Backend,
    private readonly pool: PoolClaim,
    private readonly signal: AbortSignal,
  ) {
    this.#end = backend.clock.now() + pool.queue.waitMs;
  }

  async run(): Promise<Grant> {
    const { queue } = this.pool;
    try {
      // A try skips the queue. Concurrent tries would otherwise refuse each other while items are free.
      return await keepUnlessAborted(await (queue.waitMs > 0 ? this.#takeTurn() : this.#tryEach()), this.signal);
    } catch (error) {
      const full = error instanceof HeldError && error !== this.signal.reason;
      throw full ? new HeldError(queue.key, error.holder, error.remainingMs) : error;
    }
  }

  async #takeTurn(): Promise<Grant> {
    const turn = await this.#awaitTurn();
    try {
      return await this.#tryEach();
    } catch (error) {
      // Unlike a try, a wait outlasts an outage.
      if (!(error instanceof HeldError || error instanceof UnavailableError || error instanceof RateLimitedError)) throw error;
      return await this.#awaitFirst();
    } finally {
      await discard(turn); // it only gives order, so its loss does not matter
    }
  }

  /** Waits until the caller is at the front of the pool's queue. */
  async #awaitTurn(): Promise<Grant> {
    const { queue } = this.pool;
    try {
      return await this.#wait({ ...queue, ttlMs: Math.min(queue.ttlMs, turnTtlMs) }, this.signal);
    } catch (error) {
      // The daemon's policy may rule out the short TTL.
      if (queue.ttlMs <= turnTtlMs || !(error instanceof InvalidError || error instanceof PermissionDeniedError)) throw error;
      return this.#wait(queue, this.signal);
    }
  }

  /** Takes the first item that is free. */
  async #tryEach(): Promise<Grant> {
    let refusal: unknown;
    for (const item of this.pool.items) {
      this.signal.throwIfAborted();
      try {
        return await this.backend.acquire({ ...item, waitMs: 0 }, this.signal);
      } catch (error) {
        if (!(error instanceof HeldError)) throw error;
        refusal = error;
      }
    }
    throw refusal;
  }

  /** Waits for all items at once, until one is granted or one wait fails. */
  async #awaitFirst(): Promise<Grant> {
    const over = new AbortController();
    const unlink = onAbort(this.signal, () => over.abort(this.signal.reason));
    const waits = this.pool.items.map((item) => this.#wait(item, over.signal));
    // Only the first reason counts, so it is not that of a wait which was ended here.
    for (const wait of waits) wait.then(() => over.abort(), (error: unknown) => over.abort(error));
    const results = await Promise.allSettled(waits);
    unlink();
    const [first, ...spares] = results.flatMap((result) => (result.status === "fulfilled" ? [result.value] : []));
    await Promise.all(spares.map(discard));
    if (!first) throw over.signal.reason;
    return first;
  }

  async #wait(claim: Claim, signal: AbortSignal): Promise<Grant> {
    signal.throwIfAborted();
    return this.backend.acquire({ ...claim, waitMs: Math.max(this.#end - this.backend.clock.now(), 0) }, signal);
  }
}
