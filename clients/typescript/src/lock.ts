import { until } from "./async.js";
import type { Cluster } from "./cluster.js";
import { ClosedError, LimitError, type LossReason, LostError, messageOf, ReleasedError, UnavailableError } from "./errors.js";
import { serializable } from "./json.js";
import type { Lease } from "./lease.js";
import type { Lock } from "./types.js";
import { encodeLock, type LockId } from "./wire.js";

/** How long release waits for the store. */
const releaseTimeoutMs = 5000;

/** The client's state of one lock. It ends once, by a loss or a release. */
export class Grant {
  readonly #controller = new AbortController();
  #ended: LostError | ReleasedError | undefined;
  #released: Promise<void> | undefined;

  constructor(
    readonly id: LockId,
    readonly lease: Lease,
    private readonly cluster: Cluster,
    private readonly onEnd: () => void,
  ) {}

  /** Returns why the lock has ended. It reads the clock, because timers do not run while the event loop is blocked. */
  ended(): LostError | ReleasedError | undefined {
    if (!this.#ended && this.lease.expired(this.cluster.clock.now()))
      this.#end(new LostError(this.id.key, this.id.token, "expired", undefined, this.lease.failure));
    return this.#ended;
  }

  lose(reason: LossReason): void {
    if (!this.ended()) this.#end(new LostError(this.id.key, this.id.token, reason));
  }

  release(): Promise<void> {
    // The signal comes first. Its listeners may call release too.
    if (!this.ended()) this.#end(new ReleasedError(`the lock on ${JSON.stringify(this.id.key)} was released`));
    return (this.#released ??= this.#free());
  }

  /** Returns the user's view of the lock. Every way to ask it goes through ended(). */
  handle(): Lock {
    const check = (): void => {
      const reason = this.ended();
      if (reason) throw reason;
    };
    const signal = Object.defineProperties(this.#controller.signal, {
      aborted: { get: () => this.ended() !== undefined },
      reason: { get: () => this.ended() },
      throwIfAborted: { value: check },
    });
    const remainingMs = (): number => (this.ended() ? 0 : Math.max(this.lease.deadline - this.cluster.clock.now(), 0));
    const release = (): Promise<void> => this.release();
    return serializable({
      ...this.id,
      signal,
      get held() {
        return !signal.aborted;
      },
      get remainingMs() {
        return remainingMs();
      },
      check,
      release,
      [Symbol.asyncDispose]: release,
    });
  }

  #end(reason: LostError | ReleasedError): void {
    this.#ended = reason;
    this.onEnd();
    this.#controller.abort(reason);
  }

  async #free(): Promise<void> {
    const { cluster, lease } = this;
    const loss = this.#ended instanceof LostError ? this.#ended : undefined;
    if (loss?.reason === "gone" || loss?.reason === "taken") throw loss;
    // An expired lock is released too: a renewal without a response may have extended it.
    const failures = { inDoubt: false, last: "no node responded in time" };
    const freed = cluster.free(encodeLock(this.id), lease.ttlMs, (failure) => {
      failures.inDoubt ||= failure.inDoubt;
      failures.last = failure.message;
    });
    if (loss) throw loss;
    try {
      const end = cluster.running.now() + Math.max(releaseTimeoutMs, 2 * cluster.nodes.slownessMs);
      const confirmed = freed.then(() => true);
      if (await until(cluster.running, end, confirmed)) return;
    } catch (error) {
      // The lock was held when the release began. It is no loss if an earlier attempt freed it, or if it has expired since.
      if (error instanceof LostError && (failures.inDoubt || cluster.clock.now() >= lease.validUntil)) return;
      if (!(error instanceof UnavailableError || error instanceof LimitError || error instanceof ClosedError)) throw error;
      failures.last = messageOf(error);
    }
    // The work was exclusive, so this is no error for the caller.
    const warning = `the lock on ${JSON.stringify(this.id.key)} may remain until its TTL ends: ${failures.last}`;
    process.emitWarning(warning, "DlmWarning");
  }
}
