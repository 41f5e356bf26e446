/// <reference lib="esnext.disposable" preserve="true" />

export interface CallOptions {
  /** Cancels the call, which then rejects with the signal's reason. */
  signal?: AbortSignal | undefined;
}

export interface TryOptions extends CallOptions {
  /** How long others wait after this process dies. It does not limit the work. Default: DLM_TTL, or 30 s. */
  ttlMs?: number | undefined;
  /** Take a shared lock, which excludes only exclusive ones. */
  shared?: boolean | undefined;
  /** Take one permit of a semaphore with this capacity. All callers must name the same capacity. */
  permits?: number | undefined;
  /** The first part of the owner: up to 128 bytes without spaces. Default: HOST:PID. */
  label?: string | undefined;
}

export interface LockOptions extends TryOptions {
  /** Reject with HeldError after waiting this long; 0 does not wait. Default: DLM_WAIT, or no limit. */
  waitMs?: number | undefined;
}

/** The options of several keys, or of a pool. `waitMs` limits the whole wait. */
export type MultiOptions = Omit<LockOptions, "shared" | "permits">;

export interface OnceOptions extends CallOptions {
  /**
   * How long the key stays locked from the start of the run, however short that is. Make it more than three times the hosts'
   * clock skew plus the scheduler's delay and, without a tick, shorter than the interval between runs.
   */
  minHoldMs: number;
  /** Names the run: its scheduled time, or any string without "@". The key is then KEY@TICK, as with Go's Once. */
  tick?: string | Date | undefined;
  /** The TTL of renewals during the run. Default: DLM_TTL or 30 s, but at most a little more than minHoldMs. */
  ttlMs?: number | undefined;
  /** The first part of the owner: up to 128 bytes without spaces. Default: HOST:PID. */
  label?: string | undefined;
}

export interface TakeoverOptions {
  /**
   * How long a host stands by, and how long the key of a finished run stays locked. It is rounded up to whole seconds. Make it
   * longer than the longest run plus the TTL. Without a tick, a run and the window after it must end before the next run is due.
   */
  windowMs: number;
  /** Names the run: its scheduled time, or any string without "@". The key is then KEY@TICK, as with Go's Takeover. */
  tick?: string | Date | undefined;
  /** How long standbys wait after the runner dies: at most half the window. Default: 30 s, or a third of the window if less. */
  ttlMs?: number | undefined;
  /** Pass the tick to a standby if the function fails. By default a failed run counts as finished. */
  retryFailed?: boolean | undefined;
  /** The first part of the owner: up to 128 bytes without spaces. Default: HOST:PID. */
  label?: string | undefined;
  /** Ends the standby. If the function fails after the signal has aborted, as in a shutdown, a standby takes over at once. */
  signal?: AbortSignal | undefined;
}

export interface LeadOptions extends CallOptions {
  /** What observers see of the leader: up to 128 bytes without spaces. */
  nodeId: string;
  /** How long the other nodes wait after the leader dies. Default: 15 s. */
  ttlMs?: number | undefined;
  /**
   * The time that the leader gets to stop: a loss is signalled this long before the lease ends.
   * Default: a fifth of the TTL, and down to a tenth after a slow response.
   */
  graceMs?: number | undefined;
}

/** A held lock. It is renewed until it is released or lost, and keeps the process alive until then. */
export interface Lock extends AsyncDisposable {
  readonly key: string;
  /** Unique to this acquisition. */
  readonly owner: string;
  /** The fencing token: larger than that of every earlier lock on the key. */
  readonly token: bigint;
  /** Aborts with a LostError before anyone else can hold the lock, or with a ReleasedError when the release begins. */
  readonly signal: AbortSignal;
  /** Whether the lock is held at this moment. */
  readonly held: boolean;
  /** How long the lock lasts if no further renewal succeeds; 0 once it has ended. */
  readonly remainingMs: number;
  /** Throws the signal's reason unless the lock is held at this moment. */
  check(): void;
  /** Frees the key. Rejects with LostError if the lock was lost before. Further calls give the same result. */
  release(): Promise<void>;
}

/** The lock on one item of a pool. Its key is POOL/ITEM. */
export interface ItemLock extends Lock {
  readonly item: string;
}

/** Locks on several keys. It is held while all of them are, and its signal aborts when the first is lost. */
export interface MultiLock extends Omit<Lock, "key" | "owner" | "token"> {
  /** The distinct keys, in byte order. */
  readonly keys: readonly string[];
  /** Returns the fencing token of one of the keys. Tokens of different keys are not comparable. */
  token(key: string): bigint;
}

/** The locks on several items of a pool. An item's key is POOL/ITEM. */
export interface MultiItemLock extends MultiLock {
  /** The items that are held, in the order of the caller's list. */
  readonly items: readonly string[];
}

export interface Leader {
  nodeId: string;
  /** The fencing token of the leader's lock. */
  term: bigint;
}

export interface KeyInfo {
  key: string;
  /** The capacity, or 0 if the key is not in use. */
  permits: number;
  holders: Holder[];
  waiters: Waiter[];
}

export interface Holder {
  owner: string;
  token: bigint;
  shared: boolean;
  ttlMs: number;
  heldMs: number;
  remainingMs: number;
}

export interface Waiter {
  owner: string;
  shared: boolean;
  waitingMs: number;
}
