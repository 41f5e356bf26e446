import type { Cluster } from "./cluster";
import { LostError } from "./errors";
import type { Lease } from "./lease";
import { Grant } from "./lock";
import { decodeRenewals, decodeTerm, encodeLock, Failure, type LockId, type Term } from "./wire";

/** This many locks fit into a request, however long their keys are. */
const batchSize = 64;

/** Renews a client's locks in batches, and ends them at their deadlines. Its one timer never waits for a request. */
export class Keeper {
  readonly grants = new Set<Grant>();
  readonly #renewing = new Set<Grant>();
  #timer: { at: number; cancel: () => void } | undefined;
  /** Aborts the renewals in flight when no lock is left, so that they do not keep the process alive. */
  #idle = new AbortController();

  constructor(private readonly cluster: Cluster) {}

  add(id: LockId, lease: Lease): Grant {
    const grant: Grant = new Grant(id, lease, this.cluster, () => this.#remove(grant));
    this.grants.add(grant);
    this.#schedule(grant);
    return grant;
  }

  #remove(grant: Grant): void {
    this.grants.delete(grant);
    if (this.grants.size > 0) return;
    this.#timer?.cancel();
    this.#timer = undefined;
    if (this.#renewing.size === 0) return;
    this.#idle.abort();
    this.#idle = new AbortController();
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
    const waiting = [...this.grants].filter((grant) => !grant.ended() && !this.#renewing.has(grant));
    const now = this.cluster.clock.now();
    if (waiting.some(({ lease }) => lease.renewAt <= now)) {
      const due = waiting.filter(({ lease }) => lease.joinsBatch(now)).sort((a, b) => a.lease.deadline - b.lease.deadline);
      for (let i = 0; i < due.length; i += batchSize) void this.#renew(due.slice(i, i + batchSize));
    }
    for (const grant of this.grants) this.#schedule(grant);
  }

  async #renew(batch: Grant[]): Promise<void> {
    const { clock } = this.cluster;
    for (const grant of batch) this.#renewing.add(grant);
    const results = await this.#extend(batch).catch((error: unknown) =>
      batch.map(() => (error instanceof Failure ? error : undefined)),
    );
    for (const grant of batch) this.#renewing.delete(grant);
    if (batch.length > 1 && results[0] instanceof Failure && results[0].kind === "outdated") {
      for (const grant of batch) if (!grant.ended()) void this.#renew([grant]);
      return;
    }
    const random = clock.random(); // the same for all, so that they stay in one batch
    batch.forEach((grant, i) => {
      const result = results[i];
      if (result && !(result instanceof Failure)) grant.lease.renewed(result, clock.now());
      else if (result?.error instanceof LostError) grant.lose(result.error.reason);
      else grant.lease.failed(clock.now(), random);
      if (!grant.ended()) this.#schedule(grant);
    });
  }

  /** A single lock is sent in the form that older daemons know too. */
  #extend(batch: Grant[]): Promise<(Term | Failure)[]> {
    const now = this.cluster.clock.now();
    const locks = batch.map(({ id, lease }) => encodeLock(id, lease.ttlMs));
    const single = locks.length === 1 ? locks[0] : undefined;
    return this.cluster.attempt({
      method: "Extend",
      lane: "renew",
      body: single ?? { locks },
      decode: (response, sent) => (single ? [decodeTerm(response, sent)] : decodeRenewals(response, sent, locks)),
      signal: this.#idle.signal,
      limitMs: Math.min(...batch.map(({ lease }) => lease.timeoutMs(now))),
    });
  }
}
