import { randomUUID } from "node:crypto";
import { abortable, sleep, until } from "./async.js";
import type { Claim } from "./claim.js";
import type { Cluster, Lane } from "./cluster.js";
import { HeldError, InvalidError, LostError, messageOf, RateLimitedError, UnavailableError } from "./errors.js";
import { Lease } from "./lease.js";
import { maxLongPollsPerKey } from "./polls.js";
import type { Prepared } from "./race.js";
import { type Patience, Retry, retryBudgetMs } from "./retry.js";
import { Ticket } from "./ticket.js";
import { type OnOutage, warn } from "./warnings.js";
import type { LockId, Message, Term, Timing } from "./wire.js";
import { decodeGrant, decodeTerm, duration, encodeLock, Failure } from "./wire.js";

/** The longest wait of one call. */
const longPollMs = 2000;
/** The wait of a call that only joins the queue, or keeps the place. */
const shortPollMs = 1;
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
  readonly #ticket = new Ticket();
  /** When the wait of the latest call ends at the daemon, at the earliest. */
  #waitEnds = 0;
  /** It is "acquire" until the key is known to be held. */
  #lane: Lane = "acquire";
  #position = 0;
  #leaveLongPolls = (): void => undefined;
  /** Ends the pause between two short polls. */
  #wake = (): void => undefined;
  /**
   * Why the next call is a TryLock, which grants the whole TTL at once but does not queue. The first call is one, so that a
   * free key takes one request. So are those after a provisional grant has lapsed before it could be confirmed.
   */
  #direct: "first" | "lapsed" | undefined = "first";
  #lateGrants = 0;

  constructor(
    private readonly cluster: Cluster,
    private readonly claim: Claim,
    private readonly signal: AbortSignal,
    private readonly onOutage: OnOutage,
  ) {
    this.#identity = {
      key: claim.key,
      requestId: randomUUID(),
      ...(claim.label ? { label: claim.label } : {}),
    };
    this.#end = cluster.clock.now() + claim.waitMs;
  }

  /** Passes the grant to `accept`, or withdraws the request. An abort cannot come between the last check and `accept`. */
  async run<T>(accept: (granted: Granted) => T): Promise<T> {
    try {
      const granted = await this.#poll().finally(() => this.#leaveLongPolls());
      this.signal.throwIfAborted();
      return accept(granted);
    } catch (error) {
      const failure = this.#stored || this.#inFlight ? await this.#withdraw() : "";
      // An UnavailableError already tells the caller of the outage.
      if (failure && !(error instanceof UnavailableError))
        warn(`the request for ${JSON.stringify(this.claim.key)} may remain until it expires: ${failure}`);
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
        const first = this.#direct === "first";
        this.#stored ||= failure.inDoubt || (this.#inFlight && claim.waitMs > 0 && !first);
        this.#inFlight = false;
        // A repeat is an Acquire: if it arrives late, its grant is provisional and does not block the key for a TTL.
        if (first) this.#direct = undefined;
        if (failure.error instanceof HeldError) {
          if (now >= this.#end) throw failure.error;
          if (!first) await this.#awaitTurn(failure.timing);
          retry = new Retry();
          continue;
        }
        const patience = this.#patience(failure);
        const pauseMs = retry.next(failure, cluster.running.now(), cluster.nodes.count, cluster.clock.random(), patience);
        if (pauseMs === undefined || (claim.waitMs > 0 && now >= this.#end && retry.failures > 1)) throw failure.error;
        if (retry.shouldWarn(cluster.running.now(), pauseMs)) this.onOutage(failure.error);
        if (pauseMs > 0) await sleep(cluster.clock, pauseMs, this.signal);
      }
    }
  }

  /** Records the ticket. Waits until this request may make long polls, or until its next short poll is due. */
  async #awaitTurn({ resumeWithinMs = 0, position = 0 }: Timing): Promise<void> {
    const { clock, longPolls } = this.cluster;
    const now = clock.now();
    this.#ticket.refreshed(Math.min(now, this.#waitEnds), resumeWithinMs);
    this.#direct = undefined;
    // A waiter that has lost its place leaves its long polls to those that are now ahead of it.
    const queuedAnew = this.#lane === "acquire" || position > this.#position + maxLongPollsPerKey;
    this.#position = position;
    if (queuedAnew) {
      this.#leaveLongPolls();
      this.#lane = "shortPoll";
      this.#leaveLongPolls = longPolls.join(this.claim.key, () => {
        this.#lane = "longPoll";
        this.#wake();
      });
    }
    if (this.#lane === "longPoll") return;
    const pauseMs = Math.min(Math.max(position, 1) * 1000, this.#ticket.pollMs(now), this.#end - now);
    let cancel = (): void => undefined;
    const woken = new Promise<void>((wake) => {
      this.#wake = wake;
      cancel = clock.timer(now + pauseMs, wake);
    });
    await abortable(woken, this.signal).finally(cancel);
  }

  /** A wait outlasts an outage, unless the client has never reached a node: then the URL is probably wrong. */
  #patience({ error }: Failure): Patience {
    const { election, waitMs } = this.claim;
    const now = this.cluster.clock.now();
    const patient = election || (waitMs > 0 && (this.cluster.nodes.count > 0 || error instanceof RateLimitedError));
    return {
      outageMs: patient ? Infinity : retryBudgetMs,
      refusalMs: this.#lane === "acquire" ? 0 : election ? Infinity : retryBudgetMs,
      maxPauseMs: Math.min(this.#ticket.maxPauseMs(now), waitMs > 0 ? Math.max(this.#end - now, 0) : Infinity),
    };
  }

  #prepare(long: boolean): Prepared<{ id: LockId; term: Term }> {
    const { claim } = this;
    const now = this.cluster.clock.now();
    const longestMs = long ? Math.min(longPollMs, this.#end - now, this.#ticket.pollMs(now)) : 0;
    const waitMs = claim.waitMs > 0 && !this.#direct ? Math.max(longestMs, shortPollMs) : 0;
    this.#inFlight = true;
    this.#waitEnds = Math.min(this.#waitEnds, now + waitMs);
    const body = {
      ...this.#identity,
      ttl: duration(claim.ttlMs),
      ...(this.#direct ? {} : { wait: duration(waitMs) }),
      permits: claim.permits,
      ...(claim.shared ? { mode: "MODE_SHARED" } : {}),
    };
    return { body, decode: decodeGrant, waitMs };
  }

  /** Returns undefined for a grant that ended before it could be used. */
  async #attempt(): Promise<Granted | undefined> {
    const { cluster, claim, signal } = this;
    const lane = this.#lane;
    this.#waitEnds = Infinity;
    const { id, term } = await cluster.attempt(lane, {
      method: this.#direct ? "TryLock" : "Acquire",
      prepare: (hedge) => this.#prepare(lane === "longPoll" && !hedge), // a hedge shows at once whether its node works
      signal,
      maxPauseMs: () => Math.max(this.#ticket.patienceMs, 2 * cluster.nodes.slownessMs),
    });
    this.#inFlight = false;
    this.#stored = true;
    if (cluster.nodes.tokenOffset > 0n && id.token > Number.MAX_SAFE_INTEGER)
      throw new InvalidError(`with token_offset, the token ${id.token} reaches 2^53; lower token_offset`);
    // Acquire grants for a few seconds at most, in case the caller is gone. A renewal confirms the grant for the whole TTL.
    let confirmed = term;
    const leftMs = (): number => term.sent + term.validForMs - cluster.clock.now();
    if (term.ttlMs < claim.ttlMs || leftMs() < (claim.ttlMs * 3) / 4) {
      try {
        const prepare = (): Prepared<Term> => ({ body: encodeLock(id, claim.ttlMs), decode: decodeTerm });
        confirmed = await cluster.attempt("confirm", { method: "Extend", prepare, signal });
      } catch (failure) {
        if (!(failure instanceof Failure && failure.error instanceof LostError)) throw failure;
        this.#direct = term.ttlMs < claim.ttlMs && leftMs() <= 0 ? "lapsed" : undefined;
        return undefined;
      }
    }
    const now = cluster.clock.now();
    const lease = new Lease(claim.minHold?.renewTtlMs ?? Math.max(claim.ttlMs, confirmed.ttlMs), claim, confirmed, now);
    return lease.expired(now) ? undefined : { id, lease };
  }

  /** Resolves to the reason why the withdrawal is not confirmed, or to "". */
  async #withdraw(): Promise<string> {
    const { cluster } = this;
    const withdraw = (): Promise<void> => cluster.free(this.#identity, Math.max(this.claim.ttlMs, retryBudgetMs));
    const first = withdraw();
    // The withdrawal can overtake the interrupted call, which would then queue again.
    if (this.#inFlight) void cluster.track(first.then(() => sleep(cluster.clock, settleMs, cluster.closed)).then(withdraw));
    const result = first.then(() => "", messageOf);
    return (await until(cluster.running, cluster.running.now() + withdrawTimeoutMs, result)) ?? "no node responded in time";
  }
}
