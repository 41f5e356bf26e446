import { randomBytes } from "node:crypto";
import { sleep, until } from "./async";
import type { Claim } from "./claim";
import type { Cluster } from "./cluster";
import { HeldError, LostError, UnavailableError } from "./errors";
import { Lease } from "./lease";
import { type Patience, Retry, retryBudgetMs } from "./retry";
import { decodeGrant, decodeTerm, duration, encodeLock, Failure, type LockId, type Message } from "./wire";

/** The longest wait of one call. */
const pollMs = 2000;
/** How many grants may expire in transit before the TTL counts as too short. */
const maxLateGrants = 5;
/** How long a failed acquisition waits for its withdrawal, which then goes on in the background. */
const withdrawTimeoutMs = 1000;
/** The time that an interrupted call gets to reach the store. */
const settleMs = 250;

export interface Granted {
  id: LockId;
  lease: Lease;
}

/** One request for a lock. All its calls carry the same request id, so each can be repeated on any node. */
export class Acquisition {
  readonly #identity: Message;
  readonly #end: number;
  /** Whether the store may have a ticket or a grant. */
  #stored = false;
  /** Whether a call was sent that has not ended with a response or a failure. */
  #inFlight = false;
  #queued = false;
  /** Bounds a call's wait and its timeout, so that the next call comes in time to keep the place. */
  #limitMs = Infinity;
  #lateGrants = 0;

  constructor(
    private readonly cluster: Cluster,
    private readonly claim: Claim,
    private readonly signal: AbortSignal,
  ) {
    this.#identity = {
      key: claim.key,
      requestId: randomBytes(16).toString("hex"),
      ...(claim.label ? { label: claim.label } : {}),
    };
    this.#end = cluster.clock.now() + claim.waitMs;
  }

  /** Passes the grant to `accept`, or withdraws the request. An abort cannot come between the last check and `accept`. */
  async run<T>(accept: (granted: Granted) => T): Promise<T> {
    try {
      const granted = await this.#poll();
      this.signal.throwIfAborted();
      return accept(granted);
    } catch (error) {
      if (this.#stored || this.#inFlight) await this.#withdraw();
      throw error;
    }
  }

  async #poll(): Promise<Granted> {
    const { cluster, claim } = this;
    for (let retry = new Retry(); ;) {
      try {
        const granted = await this.#attempt();
        if (granted) return granted;
        if (++this.#lateGrants >= maxLateGrants)
          throw new UnavailableError("the lock keeps expiring before the response arrives; raise ttlMs");
      } catch (failure) {
        if (!(failure instanceof Failure)) throw failure;
        const now = cluster.clock.now();
        this.#stored ||= failure.inDoubt || (this.#inFlight && claim.waitMs > 0);
        this.#inFlight = false;
        if (failure.error instanceof HeldError) {
          if (now >= this.#end) throw failure.error;
          this.#queued = true;
          this.#limitMs = failure.resumeWithinMs / 2 || Infinity;
          retry = new Retry();
          continue;
        }
        const again = retry.allows(failure, now, cluster.nodes.count, this.#patience());
        if (!again || (claim.waitMs > 0 && now >= this.#end && retry.failures > 1)) throw failure.error;
        await cluster.backOff(retry.failures, this.signal);
      }
    }
  }

  /** A wait outlasts an outage, unless the client has never reached a node: then the URL is probably wrong. */
  #patience(): Patience {
    const { election, waitMs } = this.claim;
    const patient = election || (waitMs > 0 && this.cluster.nodes.count > 0);
    return { outageMs: patient ? Infinity : retryBudgetMs, refusalMs: !this.#queued ? 0 : election ? Infinity : retryBudgetMs };
  }

  /** Returns undefined for a grant that ended before it could be used. */
  async #attempt(): Promise<Granted | undefined> {
    const { cluster, claim, signal } = this;
    const waitMs = Math.max(Math.min(this.#end - cluster.clock.now(), pollMs, this.#limitMs), 0);
    const { id, term } = await cluster.attempt({
      method: "Acquire",
      lane: waitMs > 0 ? "wait" : "call",
      body: {
        ...this.#identity,
        ttl: duration(claim.ttlMs),
        wait: duration(waitMs),
        permits: claim.permits,
        ...(claim.shared ? { mode: "MODE_SHARED" } : {}),
      },
      decode: decodeGrant,
      signal,
      waitMs,
      limitMs: this.#limitMs,
      onSend: () => (this.#inFlight = true),
    });
    this.#inFlight = false;
    this.#stored = true;
    // The daemon grants for a few seconds at most, in case the caller is gone. A renewal confirms the grant for the whole TTL.
    let confirmed = term;
    if (term.ttlMs < claim.ttlMs || term.sent + term.validForMs - cluster.clock.now() < (claim.ttlMs * 3) / 4) {
      try {
        confirmed = await cluster.attempt({
          method: "Extend",
          lane: "hold",
          body: encodeLock(id, claim.ttlMs),
          decode: decodeTerm,
          signal,
        });
      } catch (failure) {
        if (failure instanceof Failure && failure.error instanceof LostError) return undefined;
        throw failure;
      }
    }
    const now = cluster.clock.now();
    const lease = new Lease(Math.max(claim.ttlMs, confirmed.ttlMs), claim.graceMs, confirmed, now);
    return lease.expired(now) ? undefined : { id, lease };
  }

  async #withdraw(): Promise<void> {
    const { cluster } = this;
    const withdraw = (): Promise<void> => cluster.free(this.#identity, Math.max(this.claim.ttlMs, retryBudgetMs));
    const first = withdraw();
    // The withdrawal can overtake the interrupted call, which would then queue again.
    if (this.#inFlight) void cluster.track(first.then(() => sleep(cluster.clock, settleMs, cluster.closed)).then(withdraw));
    await until(cluster.clock, cluster.clock.now() + withdrawTimeoutMs, first).catch(() => undefined); // what remains lapses
  }
}
