import { onAbort } from "./async.js";
import type { Backend } from "./backend.js";
import { byteOrder, type Claim, type Defaults } from "./claim.js";
import type { Clock } from "./clock.js";
import { HeldError, type LossReason, type LostError, PermitsError } from "./errors.js";
import { Grant } from "./grant.js";
import { serializable } from "./json.js";
import { defaultTtlMs, processLabel } from "./settings.js";
import type { KeyInfo } from "./types.js";

/** The longest delay that setTimeout accepts. */
const maxDelayMs = 2 ** 31 - 1;

/** It uses only Date.now and setTimeout, which the fake timers of every test framework replace. */
const plainClock: Clock = {
  now: () => Date.now(),
  random: Math.random,
  timer(at, fn, background) {
    if (at === Infinity) return () => undefined;
    let handle: NodeJS.Timeout;
    const arm = (leftMs: number): void => {
      handle = setTimeout(() => (leftMs > maxDelayMs ? arm(leftMs - maxDelayMs) : fn()), Math.min(leftMs, maxDelayMs));
      if (background && typeof handle === "object") handle.unref(); // jsdom's timers are numbers
    };
    arm(Math.max(at - Date.now(), 0));
    return () => clearTimeout(handle);
  },
};

interface Party {
  claim: Claim;
  owner: string;
  since: number;
}

type Holder = Party & { grant: Grant };
type Waiter = Party & { admit: (grant: Grant) => void };

/** A key that is in use. It has at least one holder. */
interface Entry {
  key: string;
  permits: number;
  holders: Holder[];
  /** In order of arrival. */
  waiters: Waiter[];
}

/** Keeps locks in this process. They behave as if each were renewed all the time. */
export class Memory implements Backend {
  readonly clock = plainClock;
  readonly defaults: Defaults = { ttlMs: defaultTtlMs, waitMs: Infinity, label: processLabel() };
  readonly grants = new Set<Grant>();
  readonly #entries = new Map<string, Entry>();
  #lastOwner = 0;
  #lastToken = 0n;

  async acquire(claim: Claim, signal: AbortSignal): Promise<Grant> {
    const { clock } = this;
    const { key, permits } = claim;
    const entry = this.#entries.get(key) ?? { key, permits, holders: [], waiters: [] };
    if (entry.permits !== permits)
      throw new PermitsError(`permits is ${permits}, but ${JSON.stringify(key)} is in use with ${entry.permits}`);
    this.#entries.set(key, entry);
    const party = { claim, owner: `${claim.label || "anonymous"}/${++this.#lastOwner}`, since: clock.now() };
    if (entry.waiters.length === 0 && fits(entry, claim)) return this.#grant(entry, party);
    if (claim.waitMs === 0) throw heldError(entry);
    return new Promise((resolve, reject) => {
      const leave = (): void => {
        cancel();
        unlink();
        entry.waiters = entry.waiters.filter((other) => other !== waiter);
      };
      const admit = (grant: Grant): void => {
        leave();
        resolve(grant);
      };
      const fail = (error: Error): void => {
        leave();
        reject(error);
        queueMicrotask(() => this.#handOver(entry)); // not at once: the same signal may be about to end other waits
      };
      const waiter = { ...party, admit };
      entry.waiters.push(waiter);
      const cancel = clock.timer(party.since + claim.waitMs, () => fail(heldError(entry)));
      const unlink = onAbort(signal, () => fail(signal.reason as Error));
    });
  }

  get(key: string): Promise<KeyInfo> {
    return Promise.resolve(this.#describe(key));
  }

  list(prefix: string): Promise<KeyInfo[]> {
    const keys = [...this.#entries.keys()].filter((key) => key.startsWith(prefix));
    return Promise.resolve(keys.sort(byteOrder).map((key) => this.#describe(key)));
  }

  close(): Promise<void> {
    return Promise.resolve();
  }

  /** Removes the key's holders, and reports whether it had any. */
  lose(key: string, reason: LossReason): boolean {
    const entry = this.#entries.get(key);
    if (!entry) return false;
    const grants = entry.holders.map(({ grant }) => grant);
    for (const grant of grants) grant.lose(reason);
    for (const grant of grants) this.#remove(entry, grant);
    return true;
  }

  #grant(entry: Entry, { claim, owner }: Party): Grant {
    const { clock } = this;
    const since = clock.now();
    const lease = {
      failure: "",
      get validUntil() {
        return clock.now() + claim.ttlMs;
      },
      get deadline() {
        return this.validUntil - claim.graceMs;
      },
    };
    const free = (loss: LostError | undefined): Promise<void> => {
      const finished = grant.windowMs > 0 && !loss;
      if (finished) holder.claim = { ...claim, ttlMs: grant.windowMs };
      const holdEnds = finished ? clock.now() + grant.windowMs : since + (claim.minHold?.ms ?? -Infinity);
      if (clock.now() < holdEnds) clock.timer(holdEnds, () => this.#remove(entry, grant), true);
      else this.#remove(entry, grant);
      return loss ? Promise.reject(loss) : Promise.resolve();
    };
    const grant = new Grant({ key: entry.key, owner, token: ++this.#lastToken }, lease, clock, free);
    this.grants.add(grant);
    grant.onEnd(() => this.grants.delete(grant));
    const holder = { claim, owner, since, grant };
    entry.holders.push(holder);
    return grant;
  }

  #remove(entry: Entry, grant: Grant): void {
    entry.holders = entry.holders.filter((holder) => holder.grant !== grant);
    this.#handOver(entry);
  }

  #handOver(entry: Entry): void {
    for (const waiter of entry.waiters) {
      if (!fits(entry, waiter.claim)) break;
      waiter.admit(this.#grant(entry, waiter));
    }
    // The key may have a newer entry by now.
    if (entry.holders.length === 0 && this.#entries.get(entry.key) === entry) this.#entries.delete(entry.key);
  }

  #describe(key: string): KeyInfo {
    const { permits = 0, holders = [], waiters = [] } = this.#entries.get(key) ?? {};
    const now = this.clock.now();
    return {
      key,
      permits,
      holders: holders.map(({ claim: { shared, ttlMs }, owner, since, grant }) =>
        serializable({ owner, shared, token: grant.id.token, ttlMs, heldMs: now - since, remainingMs: ttlMs }),
      ),
      waiters: waiters.map(({ claim: { shared }, owner, since }) => ({ owner, shared, waitingMs: now - since })),
    };
  }
}

function fits({ holders, permits }: Entry, { shared }: Claim): boolean {
  return shared ? holders.every(({ claim }) => claim.shared) : holders.length < permits;
}

function heldError({ key, holders: [holder] }: Entry): HeldError {
  return new HeldError(key, holder?.owner ?? "", holder?.claim.ttlMs ?? 0);
}
