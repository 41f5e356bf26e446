import { AsyncLocalStorage } from "node:async_hooks";
import { onAbort, until } from "./async.js";
import type { Backend } from "./backend.js";
import { checkKey, checkOptions, checkText, type Claim } from "./claim.js";
import { leadClaim, lockClaim, multiClaims, onceClaim, poolClaim, takeoverClaim } from "./claim.js";
import { systemClock } from "./clock.js";
import { Daemon } from "./daemon.js";
import { ClosedError, InvalidError, LostError } from "./errors.js";
import type { Grant } from "./grant.js";
import { handleOf, type Holding, releaseAfterWork } from "./handle.js";
import { serializable } from "./json.js";
import { acquireAll, Group } from "./multi.js";
import { type Progress, recordingOutcome } from "./outcome.js";
import { PoolRequest } from "./pool.js";
import { readSettings } from "./settings.js";
import { Standby } from "./standby.js";
import { HttpTransport } from "./transport.js";
import type {
  CallOptions,
  ItemLock,
  KeyInfo,
  Leader,
  LeadOptions,
  Lock,
  LockOptions,
  MultiItemLock,
  MultiLock,
  MultiOptions,
  OnceOptions,
  TakeoverOptions,
  TryOptions,
} from "./types.js";

/** The key of the constructor's second argument, which replaces the backend in tests. @internal */
export const backendKey = Symbol("backend");

type Work<L, T> = (lock: L) => T | PromiseLike<T>;

/** What a call has acquired, and the user's view of it. */
interface Acquired<L> {
  grants: Grant[];
  holding: Holding;
  lock: L;
}

/** The locks whose functions the current code was called from. */
const enclosing = new AsyncLocalStorage<Grant[]>();

function refuseFunction(args: unknown[], instead = "withLock or withLocks"): void {
  if (args.some((arg) => typeof arg === "function")) throw new InvalidError(`this method takes no function; use ${instead}`);
}

/** Acquires a lock that the caller releases. */
function handOut<L>(args: unknown[], acquire: () => Promise<Acquired<L>>, instead?: string): Promise<L> {
  return recordingOutcome(async () => {
    refuseFunction(args, instead);
    return (await acquire()).lock;
  });
}

function requireFunction(fn: unknown): void {
  if (typeof fn !== "function") throw new InvalidError("the last argument must be a function");
}

function single(grant: Grant): Acquired<Lock> {
  return { grants: [grant], holding: grant, lock: handleOf(grant, grant.id) };
}

function daemonAt(url: string | undefined): Daemon {
  const settings = readSettings(url, process.env);
  return new Daemon(settings, { clock: systemClock(), transport: new HttpTransport(settings) });
}

/** A client of the dlm daemon. Share one per process. It keeps the process alive only while it holds a lock or makes a call. */
export class Client implements AsyncDisposable {
  readonly #backend: Backend;
  readonly #closing = new AbortController();
  /** The locks whose functions are running, with a promise that resolves when the function has returned. */
  readonly #sections = new Map<Grant, Promise<unknown>>();
  #closed: Promise<void> | undefined;

  /**
   * Reads the URL and the files that it names, but does not connect. Throws InvalidError.
   * @param url Such as dlm://h1,h2,h3. Default: DLM_BACKEND, then the file named by DLM_BACKEND_FILE.
   */
  constructor(url?: string);
  /** @internal */
  constructor(url: undefined, internal: { [backendKey]: Backend });
  constructor(url?: string, internal?: { [backendKey]?: Backend }) {
    if ((url !== undefined && typeof url !== "string") || (internal && !internal[backendKey])) {
      throw new InvalidError("Client takes one argument, a string such as dlms://host?token_file=PATH&ca=PATH");
    }
    this.#backend = internal?.[backendKey] ?? daemonAt(url);
  }

  /** Waits for the key, in order of arrival. The signal cancels only the wait. Release the lock, or declare it with `await using`. */
  lock(key: string, options: LockOptions = {}, ...extra: never[]): Promise<Lock> {
    return handOut([options, ...extra], () => this.#acquireKey(key, options));
  }

  /** Like lock, but rejects with HeldError if the key is held or has waiters. */
  tryLock(key: string, options: TryOptions = {}, ...extra: never[]): Promise<Lock> {
    return recordingOutcome(async () => {
      refuseFunction([options, ...extra]);
      checkOptions(options, ["ttlMs", "shared", "permits", "label", "signal"]);
      return this.lock(key, { ...options, waitMs: 0 });
    });
  }

  /**
   * Waits for the key, calls fn, and releases the lock when fn has settled. After a loss it rejects with LostError, even
   * if fn succeeded. If fn failed too, its error is the `cause`. Pass any error to outcomeOf to learn whether fn ran.
   */
  withLock<T>(key: string, options: LockOptions, fn: (lock: Lock) => T | PromiseLike<T>): Promise<T> {
    return this.#run(fn, () => this.#acquireKey(key, options));
  }

  /**
   * Waits for all the keys, up to 64, and holds none if it fails. It takes them in byte order, so callers that name all their
   * keys in one call cannot deadlock. Release the result even after a loss: the other keys are renewed until then.
   */
  lockAll(keys: readonly string[], options: MultiOptions = {}, ...extra: never[]): Promise<MultiLock> {
    return handOut([options, ...extra], () => this.#acquireAll(keys, options));
  }

  /** Like withLock, for the keys of lockAll. */
  withLocks<T>(keys: readonly string[], fn: (locks: MultiLock) => T | PromiseLike<T>): Promise<T>;
  withLocks<T>(keys: readonly string[], options: MultiOptions, fn: (locks: MultiLock) => T | PromiseLike<T>): Promise<T>;
  withLocks<T>(keys: readonly string[], ...rest: [Work<MultiLock, T>] | [MultiOptions, Work<MultiLock, T>]): Promise<T> {
    const [options, fn] = rest.length === 1 ? [{}, ...rest] : rest;
    return this.#run(fn, () => this.#acquireAll(keys, options));
  }

  /**
   * Waits for any one of a pool's 1 to 256 items. It takes the first free one of the list; if all are held, callers with the
   * same items are served in order of arrival. Use the keys POOL and POOL/queue-HASH for nothing else: they are queues.
   */
  lockAny(pool: string, items: readonly string[], options: MultiOptions = {}, ...extra: never[]): Promise<ItemLock> {
    return handOut([options, ...extra], () => this.#acquireAny(pool, items, options), "withAnyLock");
  }

  /** Like withLock, for an item of lockAny. */
  withAnyLock<T>(
    pool: string,
    items: readonly string[],
    options: MultiOptions,
    fn: (lock: ItemLock) => T | PromiseLike<T>,
  ): Promise<T> {
    return this.#run(fn, () => this.#acquireAny(pool, items, options));
  }

  /**
   * Like lockAny, but takes `count` items, up to 64, or none. Callers that take all their items in one call cannot deadlock.
   * Release the result even after a loss: the other items are renewed until then.
   */
  lockItems(
    pool: string,
    items: readonly string[],
    count: number,
    options: MultiOptions = {},
    ...extra: never[]
  ): Promise<MultiItemLock> {
    return handOut([options, ...extra], () => this.#acquireSeveral(pool, items, count, options), "withItems");
  }

  /** Like withLock, for the items of lockItems. */
  withItems<T>(
    pool: string,
    items: readonly string[],
    count: number,
    options: MultiOptions,
    fn: (locks: MultiItemLock) => T | PromiseLike<T>,
  ): Promise<T> {
    return this.#run(fn, () => this.#acquireSeveral(pool, items, count, options));
  }

  /**
   * Runs a scheduled job on one of the hosts that call this. It calls fn as withLock does, and rejects with HeldError if
   * another call runs the job or began it less than minHoldMs ago. It settles when fn has; the rest of the hold outlasts the
   * client and the process.
   */
  once<T>(key: string, options: OnceOptions, fn: (lock: Lock) => T | PromiseLike<T>): Promise<T> {
    return this.#run(fn, () => this.#acquire(onceClaim(key, options, this.#backend.defaults), options.signal));
  }

  /**
   * Like once, but the other hosts stand by, and one of them calls fn if the runner loses its lock. The job runs at least once,
   * so it must be safe to repeat. A standby rejects with HeldError when the run has finished, or at the end of the window.
   * LostError means that a standby may run the job again.
   */
  takeover<T>(key: string, options: TakeoverOptions, fn: (lock: Lock) => T | PromiseLike<T>): Promise<T> {
    return recordingOutcome(async (progress) => {
      const tick = takeoverClaim(key, options, this.#backend.defaults);
      requireFunction(fn);
      const grant = await this.#withSignal(options.signal, ({ signal }) => new Standby(this.#backend, tick).run(signal));
      return this.#section(single(grant), progress, async (lock) => {
        grant.windowMs = tick.windowMs;
        try {
          return await fn(lock);
        } catch (error) {
          if (tick.retryFailed || options.signal?.aborted) grant.windowMs = 0;
          throw error;
        }
      });
    });
  }

  /**
   * Serves one term: waits until this node is elected, calls fn as withLock does, and resigns. The lock's token is the term.
   * Go programs that campaign on the same key take part in the same election.
   */
  lead<T>(key: string, options: LeadOptions, fn: (lock: Lock) => T | PromiseLike<T>): Promise<T> {
    return this.#run(fn, () => this.#acquire(leadClaim(key, options), options.signal));
  }

  /** Returns the current leader of an election. A dead leader is reported until its lease expires. */
  async leader(key: string, options: CallOptions = {}): Promise<Leader | undefined> {
    const holder = (await this.get(key, options)).holders.at(-1);
    return holder && serializable({ nodeId: holder.owner.replace(/\/[^/]*$/, ""), term: holder.token });
  }

  /** Returns the holders and waiters of a key. */
  async get(key: string, options: CallOptions = {}): Promise<KeyInfo> {
    checkKey(key);
    return this.#read(options, (signal) => this.#backend.get(key, signal));
  }

  /** Returns all keys in use that begin with the prefix, in byte order. */
  async list(prefix = "", options: CallOptions = {}): Promise<KeyInfo[]> {
    checkText("prefix", prefix, 512);
    return this.#read(options, (signal) => this.#backend.list(prefix, signal));
  }

  /**
   * Ends all calls with ClosedError, signals the loss of all locks and releases them. A lock whose function still runs is
   * kept until that settles or the lease ends. Called from such a function, it does not wait. It never rejects.
   */
  close(): Promise<void> {
    this.#closing.abort();
    for (const grant of this.#backend.grants) {
      grant.lose("closed");
      if (!this.#sections.has(grant)) grant.release().catch(() => undefined);
    }
    const { clock } = this.#backend;
    this.#closed ??= Promise.all(
      [...this.#sections].map(([{ lease }, done]) => until(clock, lease.validUntil, done)),
    ).then(() => this.#backend.close());
    return enclosing.getStore()?.some((grant) => this.#sections.has(grant)) ? Promise.resolve() : this.#closed;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Calls fn with a controller that aborts with the user's signal, and when the client is closed. */
  async #withSignal<T>(signal: AbortSignal | undefined, fn: (controller: AbortController) => Promise<T>): Promise<T> {
    if (signal !== undefined && !(signal instanceof AbortSignal)) throw new InvalidError("signal must be an AbortSignal");
    const controller = new AbortController();
    const unlinks = [
      onAbort(this.#closing.signal, () => controller.abort(new ClosedError())), // a shared error could not have each call's outcome
      onAbort(signal, () => controller.abort(signal?.reason)),
    ];
    try {
      controller.signal.throwIfAborted();
      return await fn(controller);
    } finally {
      for (const unlink of unlinks) unlink();
    }
  }

  #read<T>(options: CallOptions, read: (signal: AbortSignal) => Promise<T>): Promise<T> {
    checkOptions(options, ["signal"]);
    return this.#withSignal(options.signal, ({ signal }) => read(signal));
  }

  async #acquire(claim: Claim, signal: AbortSignal | undefined): Promise<Acquired<Lock>> {
    return single(await this.#withSignal(signal, ({ signal }) => this.#backend.acquire(claim, signal)));
  }

  #acquireKey(key: string, options: LockOptions): Promise<Acquired<Lock>> {
    return this.#acquire(lockClaim(key, options, this.#backend.defaults), options.signal);
  }

  async #acquireAll(keys: readonly string[], options: MultiOptions): Promise<Acquired<MultiLock>> {
    const claims = multiClaims(keys, options, this.#backend.defaults);
    const group = await this.#withSignal(options.signal, (controller) => acquireAll(this.#backend, claims, controller));
    return { grants: group.grants, holding: group, lock: group.handle() };
  }

  async #acquireAny(pool: string, items: readonly string[], options: MultiOptions): Promise<Acquired<ItemLock>> {
    const [grant] = (await this.#acquireItems(pool, items, 1, options)) as [Grant];
    const item = grant.id.key.slice(pool.length + 1);
    return { grants: [grant], holding: grant, lock: handleOf(grant, { ...grant.id, item }) };
  }

  async #acquireSeveral(
    pool: string,
    items: readonly string[],
    count: number,
    options: MultiOptions,
  ): Promise<Acquired<MultiItemLock>> {
    const grants = await this.#acquireItems(pool, items, count, options);
    const group = new Group(grants);
    const held = grants.map(({ id }) => id.key.slice(pool.length + 1));
    return { grants, holding: group, lock: Object.assign(group.handle(), { items: held }) };
  }

  #acquireItems(pool: string, items: readonly string[], count: number, options: MultiOptions): Promise<Grant[]> {
    const claim = poolClaim(pool, items, count, options, this.#backend.defaults);
    return this.#withSignal(options.signal, ({ signal }) => new PoolRequest(this.#backend, claim, signal).run());
  }

  #run<L extends Pick<Lock, "check">, T>(fn: Work<L, T>, acquire: () => Promise<Acquired<L>>): Promise<T> {
    return recordingOutcome(async (progress) => {
      requireFunction(fn);
      return this.#section(await acquire(), progress, fn);
    });
  }

  /** Calls fn, and releases the locks when fn has settled. */
  async #section<L extends Pick<Lock, "check">, T>(acquired: Acquired<L>, progress: Progress, fn: Work<L, T>): Promise<T> {
    const { grants, holding, lock } = acquired;
    const result = Promise.resolve().then(() => {
      lock.check();
      progress.outcome = "ran";
      return enclosing.run([...(enclosing.getStore() ?? []).filter((outer) => outer.held()), ...grants], fn, lock);
    });
    const released = Promise.allSettled([result]).then(() => releaseAfterWork(holding));
    const settled = Promise.allSettled([result, released]);
    for (const grant of grants) this.#sections.set(grant, settled);
    const [body, release] = await settled;
    for (const grant of grants) this.#sections.delete(grant);
    if (release.status === "fulfilled") return result;
    if (progress.outcome === "ran") progress.outcome = "ran unprotected";
    const loss = release.reason as LostError;
    if (body.status === "fulfilled" || body.reason === loss) throw loss;
    throw new LostError(loss.key, loss.token, loss.reason, { cause: body.reason }, loss.renewalFailure);
  }
}
