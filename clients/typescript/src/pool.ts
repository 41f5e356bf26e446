// Acquires items of a pool. The rules are those of AcquireItems in the Go package.

import { randomInt } from "node:crypto";
import { onAbort, sleep } from "./async.js";
import type { Backend } from "./backend.js";
import type { Claim, PoolClaim } from "./claim.js";
import { HeldError, InvalidError, PermissionDeniedError, RateLimitedError, UnavailableError } from "./errors.js";
import { discard, type Grant, keepUnlessAborted } from "./grant.js";
import { demand, outranked, queueKey, queueRole, rankTag } from "./pool-rules.js";
import { itemRole, withRole } from "./roles.js";
import type { KeyInfo } from "./types.js";
import { type OnOutage, throttled, warnOfRetries } from "./warnings.js";

/** How long a caller that dies at the front of a queue stays there. */
const turnTtlMs = 10_000;
/** The size of a search's first batch of reads, and the factor by which each further one is larger. */
const batchGrowth = 4;
/** How many items a caller reads at the front of the queue, before it takes a ticket for every item. */
const sampleSize = 32;
/** How many spare items in a random sample let that caller admit the next one before its own last try. */
const plenty = 2;
/** How often a caller that has some of its items reads their waiters. */
const yieldIntervalMs = 500;

/** The calls of this process that are searching for free items, with their queues. */
const searching = new Map<PoolRequest, string>();

/** One call's search for items. It settles when it has released or withdrawn all its other requests. */
export class PoolRequest {
  readonly #end: number;
  readonly #held = new Map<string, Grant>();
  readonly #onOutage: OnOutage;
  /** Whether a search reads the items before it tries them. */
  #readable = false;
  /** The HeldError of the latest try. */
  #refusal: unknown;
  /** The items that ended the wait. Those that are granted later are spares. */
  #chosen: string[] | undefined;

  constructor(
    private readonly backend: Backend,
    private readonly pool: PoolClaim,
    private readonly signal: AbortSignal,
  ) {
    this.#end = backend.clock.now() + pool.claim.waitMs;
    this.#onOutage = throttled(backend.clock, warnOfRetries(pool.claim.key));
  }

  /** Resolves to the locks, in the order of the list. */
  async run(): Promise<Grant[]> {
    const { claim, items } = this.pool;
    try {
      if (claim.waitMs > 0) await this.#takeOrWait();
      else if (!(await this.#takeFree(items, batchGrowth))) throw this.#refusal;
      const grants = items.flatMap((item) => this.#held.get(item) ?? []);
      return await Promise.all(grants.map((grant) => keepUnlessAborted(grant, this.signal)));
    } catch (error) {
      await this.#release(this.#heldItems());
      const full = error instanceof HeldError && error !== this.signal.reason;
      throw full ? new HeldError(claim.key, error.holder, error.remainingMs) : error;
    }
  }

  async #takeOrWait(): Promise<void> {
    const { claim, items } = this.pool;
    const queue = queueKey(claim.key, items);
    if (await this.#takeWithoutTurn(queue)) return;
    const turn = await this.#awaitTurn(queue);
    try {
      const done =
        this.#readable && items.length > sampleSize
          ? await this.#takeFree(shuffled(items).slice(0, sampleSize), sampleSize, 0, turn)
          : await this.#takeFree(items, sampleSize);
      if (!done) await this.#awaitItems(turn);
    } finally {
      await discard(turn); // it only gives order, so its loss does not matter
    }
  }

  /** Takes free items if enough remain for the callers in the queue. */
  async #takeWithoutTurn(queue: string): Promise<boolean> {
    const { items } = this.pool;
    // A client limits its concurrent reads, so its calls would each read past all that the others have taken.
    const crowded = items.length > sampleSize && [...searching.values()].includes(queue);
    searching.set(this, queue);
    try {
      const waiting = await this.#read(queue);
      if (!waiting) return false;
      this.#readable = true;
      const leave = demand(waiting);
      // With waiters the pool is probably full, and the caller has no place in the queue yet.
      const batch = leave > 0 ? items.length : batchGrowth;
      return await this.#takeFree(crowded ? shuffled(items) : items, batch, leave);
    } finally {
      searching.delete(this);
    }
  }

  /** Waits until the caller is at the front of a queue. */
  async #awaitTurn(key: string): Promise<Grant> {
    const { claim, count } = this.pool;
    const queue = { ...claim, key, label: withRole(claim.label, queueRole(count)) };
    try {
      return await this.#wait({ ...queue, ttlMs: Math.min(queue.ttlMs, turnTtlMs) }, this.signal);
    } catch (error) {
      // The daemon's policy may rule out the short TTL.
      if (queue.ttlMs <= turnTtlMs || !(error instanceof InvalidError || error instanceof PermissionDeniedError)) throw error;
      return this.#wait(queue, this.signal);
    }
  }

  /** Takes enough items without waiting, or none. `leave` free items must be left for the callers in the queue. */
  async #takeFree(items: readonly string[], batch: number, leave = 0, turn?: Grant): Promise<boolean> {
    const { claim, count } = this.pool;
    let unread = [...items];
    const free: string[] = [];
    while (this.#held.size < count) {
      this.signal.throwIfAborted();
      const needed = count - this.#held.size + leave;
      if (free.length + unread.length < needed || (leave > 0 && !this.#readable)) break;
      const item = free.length >= needed ? free.shift() : undefined;
      if (item === undefined) {
        free.push(...(await this.#maybeFree(unread.splice(0, batch))));
        batch *= batchGrowth;
        continue;
      }
      if (turn && this.#readable && needed === 1 && free.length >= plenty) void discard(turn);
      try {
        this.#held.set(item, await this.backend.acquire({ ...this.#itemClaim(item), waitMs: 0 }, this.signal, this.#onOutage));
      } catch (error) {
        // Unlike a try, a wait outlasts an outage.
        if (claim.waitMs > 0 && (error instanceof UnavailableError || error instanceof RateLimitedError)) break;
        if (!(error instanceof HeldError)) throw error;
        this.#refusal = error;
        if (!this.#readable) continue;
        // Another caller was faster. In the same order, they would collide on every item.
        unread = shuffled([...free.splice(0), ...unread]);
        batch = batchGrowth;
      }
    }
    if (this.#held.size === count) return true;
    await this.#release(this.#heldItems());
    return false;
  }

  /** Returns the items that are not known to be in use. */
  async #maybeFree(items: string[]): Promise<string[]> {
    if (!this.#readable) return items;
    const infos = await Promise.all(items.map((item) => this.#read(`${this.pool.claim.key}/${item}`)));
    this.#readable = !infos.includes(undefined);
    return items.filter((_, i) => !infos[i]?.holders.length && !infos[i]?.waiters.length);
  }

  /**
   * Waits for all items at once, until enough are granted or one wait fails. The caller keeps the items that it is granted.
   * If it gave them back, callers that need fewer could starve it.
   */
  async #awaitItems(turn: Grant): Promise<void> {
    const { items, count } = this.pool;
    const rank = count > 1 ? rankTag(Date.now(), randomInt(2 ** 32)) : "";
    const over = new AbortController();
    const unlink = onAbort(this.signal, () => over.abort(this.signal.reason));
    onAbort(over.signal, () => void discard(turn)); // the next caller need not wait for the withdrawals
    // Only the first reason counts, so it is not that of a wait which was ended here.
    await Promise.all(items.map((item) => this.#collect(item, rank, over).catch((error: unknown) => over.abort(error))));
    unlink();
    const chosen = this.#chosen;
    if (!chosen) throw over.signal.reason;
    const spares = this.#heldItems().filter((item) => !chosen.includes(item));
    await this.#release(spares);
  }

  /** Waits for one item, and again whenever it has lost or yielded it. It aborts `over` once the call has enough items. */
  async #collect(item: string, rank: string, over: AbortController): Promise<void> {
    for (;;) {
      const grant = await this.#wait(this.#itemClaim(item, rank), over.signal);
      this.#held.set(item, grant);
      const valid = this.#heldItems().filter((other) => this.#held.get(other)?.held());
      if (valid.length === this.pool.count) {
        this.#chosen ??= valid;
        over.abort();
      }
      await this.#keep(grant, rank, over.signal);
      over.signal.throwIfAborted();
      await this.#release([item]);
    }
  }

  /** Resolves when an item is lost, or must be yielded to an earlier caller of several items to prevent a deadlock. */
  async #keep(grant: Grant, rank: string, signal: AbortSignal): Promise<void> {
    while (grant.held()) {
      await sleep(this.backend.clock, yieldIntervalMs, signal);
      const info = await this.#read(grant.id.key, signal);
      if (info && outranked(rank, info)) return;
    }
  }

  #itemClaim(item: string, rank = ""): Claim {
    const { claim } = this.pool;
    return { ...claim, key: `${claim.key}/${item}`, label: withRole(claim.label, rank + itemRole(item)) };
  }

  #heldItems(): string[] {
    return this.pool.items.filter((item) => this.#held.has(item));
  }

  async #release(items: string[]): Promise<void> {
    const grants = items.flatMap((item) => this.#held.get(item) ?? []);
    for (const item of items) this.#held.delete(item);
    await Promise.all(grants.map(discard));
  }

  /** Resolves to undefined if the read fails or outlasts the wait. */
  async #read(key: string, signal = this.signal): Promise<KeyInfo | undefined> {
    const over = new AbortController();
    const unlink = onAbort(signal, () => over.abort(signal.reason));
    const stopTimer = this.backend.clock.timer(this.#end, () => over.abort());
    try {
      return await this.backend.get(key, over.signal, this.#onOutage);
    } catch (error) {
      if (this.pool.count > 1 && error instanceof PermissionDeniedError)
        throw new PermissionDeniedError(`a wait for several items must read the pool's keys: ${error.message}`);
      return undefined;
    } finally {
      stopTimer();
      unlink();
    }
  }

  async #wait(claim: Claim, signal: AbortSignal): Promise<Grant> {
    signal.throwIfAborted();
    return this.backend.acquire({ ...claim, waitMs: Math.max(this.#end - this.backend.clock.now(), 0) }, signal, this.#onOutage);
  }
}

function shuffled(items: readonly string[]): string[] {
  const result: string[] = [];
  for (const item of items) result.splice(randomInt(result.length + 1), 0, item);
  return result;
}
