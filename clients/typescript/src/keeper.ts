import type { Cluster } from "./cluster.js";
import { LostError, messageOf } from "./errors.js";
import type { Grant as AnyGrant } from "./grant.js";
import type { Lease } from "./lease.js";
import type { Prepared } from "./race.js";
import { decodeRenewals, decodeTerm, encodeLock, Failure, nodeFailure, type Term } from "./wire.js";

type Grant = AnyGrant<Lease>;

/** This many locks fit into a request, however long their keys are. */
const batchSize = 64;

/** Locks that are being renewed together. Their requests stay open until the last of them has ended. */
interface Batch {
  /** The locks that have not ended. */
  grants: Set<Grant>;
  controller: AbortController;
}

type Results = Map<Grant, Term | Failure | undefined>;

/** Renews a client's locks in batches, and ends them at their deadlines. Its one timer never waits for a request. */
export class Keeper {
  readonly grants = new Set<Grant>();
  readonly #renewing = new Map<Grant, Batch>();
  #timer: { at: number; cancel: () => void } | undefined;
  /** The jitter of the next renewals. All locks share it: otherwise the earliest of many would always pull the batch along. */
  #jitter: number;

  constructor(private readonly cluster: Cluster) {
    this.#jitter = cluster.clock.random();
  }

  add(grant: Grant): void {
    this.grants.add(grant);
    grant.onEnd(() => this.#remove(grant));
    grant.lease.spread(this.#jitter);
    this.#schedule(grant);
  }

  #remove(grant: Grant): void {
    this.grants.delete(grant);
    const batch = this.#renewing.get(grant);
    this.#renewing.delete(grant);
    batch?.grants.delete(grant);
    if (batch?.grants.size === 0) batch.controller.abort();
    if (this.grants.size > 0) return;
    this.#timer?.cancel();
    this.#timer = undefined;
  }

  #schedule(grant: Grant): void {
    const { deadline, renewAt } = grant.lease;
    const at = this.#renewing.has(grant) ? deadline : Math.min(renewAt, deadline);
    if (this.#timer && this.#timer.at <= at) return;
    this.#timer?.cancel();
    this.#timer = { at, cancel: this.cluster.clock.timer(at, () => this.#tick()) };
  }

  #tick(): void {
    this.#timer = undefined;
    const waiting = [...this.grants].filter((grant) => grant.held() && !this.#renewing.has(grant));
    const now = this.cluster.clock.now();
    if (waiting.some(({ lease }) => lease.renewAt <= now)) {
      const due = waiting.filter(({ lease }) => lease.joinsBatch(now)).sort((a, b) => a.lease.deadline - b.lease.deadline);
      this.#jitter = this.cluster.clock.random();
      for (let i = 0; i < due.length; i += batchSize) void this.#renew(due.slice(i, i + batchSize));
    }
    for (const grant of this.grants) this.#schedule(grant);
  }

  async #renew(grants: Grant[]): Promise<void> {
    const { clock, nodes } = this.cluster;
    const batch = { grants: new Set(grants), controller: new AbortController() };
    for (const grant of grants) this.#renewing.set(grant, batch);
    const outcome = await this.#extend(batch).catch((error: unknown) =>
      error instanceof Failure ? error : nodeFailure(messageOf(error)),
    );
    for (const grant of grants) this.#renewing.delete(grant);
    if (grants.length > 1 && outcome instanceof Failure && outcome.kind === "outdated") {
      for (const grant of grants) if (grant.held()) void this.#renew([grant]);
      return;
    }
    const now = clock.now();
    for (const grant of batch.grants) {
      const result = outcome instanceof Failure ? outcome : outcome.get(grant);
      if (result instanceof Failure && result.error instanceof LostError) grant.lose(result.error.reason);
      else if (result instanceof Failure) grant.lease.failed(result, now, nodes.count, this.#jitter);
      else if (result) grant.lease.renewed(result, now, this.#jitter);
      if (grant.held()) this.#schedule(grant);
    }
  }

  #extend({ grants, controller }: Batch): Promise<Results> {
    return this.cluster.attempt("renew", {
      method: "Extend",
      prepare: () => request([...grants]), // a hedge leaves out the locks that have ended
      failures: (results) => [...results.values()].filter((result) => result instanceof Failure),
      signal: controller.signal,
      maxPauseMs: (at) => Math.min(...[...grants].map(({ lease }) => lease.maxPauseMs(at))),
      renewal: true,
    });
  }
}

/** A single lock is sent in the form that older daemons know too. */
function request(grants: Grant[]): Prepared<Results> {
  const locks = grants.map(({ id, lease }) => encodeLock(id, lease.ttlMs));
  const single = locks.length === 1 ? locks[0] : undefined;
  return {
    body: single ?? { locks },
    decode: (response, sent) => {
      const results = single ? [decodeTerm(response, sent)] : decodeRenewals(response, sent, locks);
      return new Map(grants.map((grant, i) => [grant, results[i]]));
    },
  };
}
