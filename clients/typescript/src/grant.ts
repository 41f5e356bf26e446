import type { Clock } from "./clock.js";
import { type LossReason, LostError, ReleasedError } from "./errors.js";
import { type Ending, type Holding, releaseAfterWork } from "./handle.js";
import type { Lease } from "./lease.js";
import type { LockId } from "./wire.js";

export type Validity = Pick<Lease, "deadline" | "validUntil" | "failure">;

/** The client's state of one lock. It ends once, by a loss or a release. */
export class Grant<L extends Validity = Validity> implements Holding {
  /** If it is set, a release without a loss marks a tick as finished: the key stays locked for this long. */
  windowMs = 0;
  #over = false;
  /** After a release it is made on first use, because a stack trace is costly and few callers ask. */
  #ending: Ending | undefined;
  readonly #listeners: (() => void)[] = [];
  #released: Promise<void> | undefined;

  constructor(
    readonly id: LockId,
    readonly lease: L,
    private readonly clock: Clock,
    /** Gives the key back. It is called once, and must reject if there was a loss. */
    private readonly free: (loss: LostError | undefined) => Promise<void>,
  ) {}

  /** It reads the clock, because timers do not run while the event loop is blocked. */
  held(): boolean {
    if (!this.#over && this.clock.now() >= this.lease.deadline)
      this.#end(new LostError(this.id.key, this.id.token, "expired", undefined, this.lease.failure));
    return !this.#over;
  }

  ended(): Ending | undefined {
    if (this.held()) return undefined;
    return (this.#ending ??= new ReleasedError(`the lock on ${JSON.stringify(this.id.key)} was released`));
  }

  remainingMs(): number {
    return this.held() ? Math.max(this.lease.deadline - this.clock.now(), 0) : 0;
  }

  onEnd(listener: () => void): void {
    if (this.#over) listener();
    else this.#listeners.push(listener);
  }

  lose(reason: LossReason): void {
    if (this.held()) this.#end(new LostError(this.id.key, this.id.token, reason));
  }

  release(): Promise<void> {
    // The signal comes first. Its listeners may call release too.
    if (this.held()) this.#end(undefined);
    return (this.#released ??= this.free(this.#ending instanceof LostError ? this.#ending : undefined));
  }

  keys(): string[] {
    return [this.id.key];
  }

  #end(loss: LostError | undefined): void {
    this.#over = true;
    this.#ending = loss;
    for (const listener of this.#listeners) listener();
  }
}

/** Releases a lock under which no work was done, so that its loss does not matter. */
export function discard(grant: Grant): Promise<void> {
  return releaseAfterWork(grant).catch(() => undefined);
}

/** Returns the lock, unless the call was aborted or the lock was lost while the call cleaned up its other requests. */
export async function keepUnlessAborted(grant: Grant, signal: AbortSignal): Promise<Grant> {
  if (!signal.aborted && grant.held()) return grant;
  await discard(grant);
  throw signal.aborted ? signal.reason : grant.ended();
}
