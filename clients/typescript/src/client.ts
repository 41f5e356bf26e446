import { AsyncLocalStorage } from "node:async_hooks";
import { Acquisition } from "./acquisition.js";
import { onAbort, until } from "./async.js";
import { checkKey, checkOptions, checkText, type Claim, leadClaim, lockClaim } from "./claim.js";
import { systemClock } from "./clock.js";
import { Cluster, type Runtime } from "./cluster.js";
import { ClosedError, InvalidError, LostError } from "./errors.js";
import { serializable } from "./json.js";
import { Keeper } from "./keeper.js";
import type { Grant } from "./lock.js";
import type { Prepared } from "./race.js";
import { readSettings, type Settings } from "./settings.js";
import { HttpTransport } from "./transport.js";
import type { CallOptions, KeyInfo, Leader, LeadOptions, Lock, LockOptions, TryOptions } from "./types.js";
import { decodeGet, decodePage } from "./wire.js";

/** The key of the constructor's second argument, with which tests replace the clock and the network. @internal */
export const runtimeKey = Symbol("runtime");

/** The locks whose functions the current code was called from. */
const enclosing = new AsyncLocalStorage<Grant[]>();

function refuseFunction(args: unknown[]): void {
  if (args.some((arg) => typeof arg === "function")) throw new InvalidError("lock and tryLock take no function; use withLock");
}

/** A client of the dlm daemon. Share one per process. It keeps the process alive only while it holds a lock or makes a call. */
export class Client implements AsyncDisposable {
  readonly #settings: Settings;
  readonly #cluster: Cluster;
  readonly #keeper: Keeper;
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
  // eslint-disable-next-line @typescript-eslint/unified-signatures -- the declaration file omits this signature
  constructor(url: string, internal: { [runtimeKey]: Runtime });
  constructor(url?: string, internal?: { [runtimeKey]?: Runtime }) {
    if ((url !== undefined && typeof url !== "string") || (internal && !internal[runtimeKey])) {
      throw new InvalidError("Client takes one argument, a string such as dlms://host?token_file=PATH&ca=PATH");
    }
    this.#settings = readSettings(url, process.env);
    this.#cluster = new Cluster(
      this.#settings,
      internal?.[runtimeKey] ?? { clock: systemClock(), transport: new HttpTransport(this.#settings) },
    );
    this.#keeper = new Keeper(this.#cluster);
  }

  /** Waits for the key, in order of arrival. The signal cancels only the wait. Release the lock, or declare it with `await using`. */
  async lock(key: string, options: LockOptions = {}, ...extra: never[]): Promise<Lock> {
    refuseFunction([options, ...extra]);
    return (await this.#acquire(lockClaim(key, options, this.#settings), options.signal)).handle();
  }

  /** Like lock, but rejects with HeldError if the key is held or has waiters. */
  async tryLock(key: string, options: TryOptions = {}, ...extra: never[]): Promise<Lock> {
    refuseFunction([options, ...extra]);
    checkOptions(options, ["ttlMs", "shared", "permits", "label", "signal"]);
    return this.lock(key, { ...options, waitMs: 0 });
  }

  /**
   * Waits for the key, calls fn, and releases the lock when fn has settled. After a loss it rejects with LostError, even
   * if fn succeeded. If fn failed too, its error is the `cause`.
   */
  async withLock<T>(key: string, options: LockOptions, fn: (lock: Lock) => T | PromiseLike<T>): Promise<T> {
    return this.#run(lockClaim(key, options, this.#settings), options.signal, fn);
  }

  /**
   * Serves one term: waits until this node is elected, calls fn as withLock does, and resigns. The lock's token is the term.
   * Go programs that campaign on the same key take part in the same election.
   */
  async lead<T>(key: string, options: LeadOptions, fn: (lock: Lock) => T | PromiseLike<T>): Promise<T> {
    return this.#run(leadClaim(key, options), options.signal, fn);
  }

  /** Returns the current leader of an election. A dead leader is reported until its lease expires. */
  async leader(key: string, options: CallOptions = {}): Promise<Leader | undefined> {
    const holder = (await this.get(key, options)).holders.at(-1);
    return holder && serializable({ nodeId: holder.owner.replace(/\/[^/]*$/, ""), term: holder.token });
  }

  /** Returns the holders and waiters of a key. */
  async get(key: string, options: CallOptions = {}): Promise<KeyInfo> {
    checkKey(key);
    return this.#read("Get", { body: { key }, decode: decodeGet }, options);
  }

  /** Returns all keys in use that begin with the prefix, in byte order. */
  async list(prefix = "", options: CallOptions = {}): Promise<KeyInfo[]> {
    checkText("prefix", prefix, 512);
    const locks: KeyInfo[] = [];
    let after = "";
    do {
      const page = await this.#read("List", { body: { prefix, after }, decode: decodePage }, options);
      locks.push(...page.locks);
      after = page.nextAfter;
    } while (after);
    return locks;
  }

  /**
   * Ends all calls with ClosedError, signals the loss of all locks and releases them. A lock whose function still runs is
   * kept until that settles or the lease ends. Called from such a function, it does not wait. It never rejects.
   */
  close(): Promise<void> {
    this.#closing.abort(new ClosedError());
    for (const grant of this.#keeper.grants) {
      grant.lose("closed");
      if (!this.#sections.has(grant)) grant.release().catch(() => undefined);
    }
    const { clock } = this.#cluster;
    this.#closed ??= Promise.all(
      [...this.#sections].map(([{ lease }, done]) => until(clock, lease.validUntil, done)),
    ).then(() => this.#cluster.close());
    return enclosing.getStore()?.some((grant) => this.#sections.has(grant)) ? Promise.resolve() : this.#closed;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Calls fn with a signal that aborts with the user's, and when the client is closed. */
  async #withSignal<T>(signal: AbortSignal | undefined, fn: (signal: AbortSignal) => Promise<T>): Promise<T> {
    if (signal !== undefined && !(signal instanceof AbortSignal)) throw new InvalidError("signal must be an AbortSignal");
    const controller = new AbortController();
    const unlinks = [this.#closing.signal, signal].map((source) => onAbort(source, () => controller.abort(source?.reason)));
    try {
      controller.signal.throwIfAborted();
      return await fn(controller.signal);
    } finally {
      for (const unlink of unlinks) unlink();
    }
  }

  #read<T>(method: "Get" | "List", request: Prepared<T>, options: CallOptions): Promise<T> {
    checkOptions(options, ["signal"]);
    return this.#withSignal(options.signal, (signal) => this.#cluster.call("read", { method, prepare: () => request, signal }));
  }

  #acquire(claim: Claim, signal: AbortSignal | undefined): Promise<Grant> {
    return this.#withSignal(signal, (signal) =>
      this.#cluster.track(new Acquisition(this.#cluster, claim, signal).run(({ id, lease }) => this.#keeper.add(id, lease))),
    );
  }

  async #run<T>(claim: Claim, signal: AbortSignal | undefined, fn: (lock: Lock) => T | PromiseLike<T>): Promise<T> {
    if (typeof fn !== "function") throw new InvalidError("the third argument must be a function");
    const grant = await this.#acquire(claim, signal);
    const lock = grant.handle();
    const outcome = Promise.resolve().then(() => {
      lock.check();
      return enclosing.run([...(enclosing.getStore() ?? []).filter((outer) => !outer.ended()), grant], fn, lock);
    });
    const released = Promise.allSettled([outcome]).then(() => grant.release());
    this.#sections.set(
      grant,
      released.catch(() => undefined),
    );
    const [body, release] = await Promise.allSettled([outcome, released]);
    this.#sections.delete(grant);
    if (release.status === "fulfilled") return outcome;
    const error: unknown = release.reason;
    if (body.status === "fulfilled" || body.reason === error) throw error;
    if (!(error instanceof LostError)) throw body.reason;
    throw new LostError(error.key, error.token, error.reason, { cause: body.reason }, error.renewalFailure);
  }
}
