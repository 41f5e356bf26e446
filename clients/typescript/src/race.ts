import { Gate, onAbort } from "./async.js";
import type { Clock } from "./clock.js";
import { LostError } from "./errors.js";
import type { Nodes } from "./nodes.js";
import { askedMs, pauseMs } from "./retry.js";
import type { Target } from "./transport.js";
import type { OnOutage } from "./warnings.js";
import { Failure, type Message, nodeFailure } from "./wire.js";

/** How many requests of one call may be open. */
const maxOpen = 3;

export interface Prepared<T> {
  body: Message;
  /** `sent` is the time just before this request. */
  decode: (response: Message, sent: number) => T;
  /** How long the daemon may wait for the key. */
  waitMs?: number;
}

export interface Call<T> {
  method: "Acquire" | "TryLock" | "Extend" | "Release" | "Get" | "List" | "Report";
  /** Is called just before each request. A hedge is a request that is sent while an earlier one is still open. */
  prepare: (hedge: boolean) => Prepared<T>;
  /** Returns the failures within the result of a batch. */
  failures?: (result: T) => Failure[];
  signal: AbortSignal;
  /** Returns the longest pause that may begin at the given time, so that the next request comes before a deadline. */
  maxPauseMs?: (at: number) => number;
  /** A renewal has no timeout, and its `maxPauseMs` holds even while the program is stalled. */
  renewal?: boolean;
  /** For Cluster.call, which repeats the call. */
  onOutage?: OnOutage;
}

/** Limits the calls of one kind that are in flight, and their hedges. */
export class Window {
  readonly calls: Gate;
  /** Later hedges have their own gate, because all first ones may have gone to a second silent node. */
  readonly hedges: { first: Gate; later: Gate };

  constructor(size: number) {
    this.calls = new Gate(size);
    this.hedges = { first: new Gate(size / 4), later: new Gate(size / 4) };
  }
}

interface Attempt {
  node: Target;
  controller: AbortController;
  sent: boolean;
}

/**
 * Sends a call to one node. While no response comes, it sends the call to further nodes too, and keeps the first request open.
 * The first response that settles the call wins, so a slow one is never discarded.
 */
export class Race<T> {
  /** The oldest first. */
  #open: Attempt[] = [];
  /** The node of each request so far. */
  readonly #asked: Target[] = [];
  #failures = 0;
  /** Whether the store may have applied a request that is no longer open. */
  #inDoubt = false;
  #hedgeTimers: (() => void)[] = [];
  #cancelTimeout = (): void => undefined;
  #settle: (outcome: PromiseSettledResult<T>) => void = () => undefined;

  constructor(
    private readonly call: Call<T>,
    private readonly window: Window,
    private readonly nodes: Nodes,
    private readonly clock: Clock,
    private readonly running: Clock,
  ) {}

  /** Rejects with a Failure, or with the signal's reason. */
  async run(): Promise<T> {
    const { signal } = this.call;
    signal.throwIfAborted();
    const settled = new Promise<PromiseSettledResult<T>>((resolve) => (this.#settle = resolve));
    const unlink = onAbort(signal, () => this.#reject(signal.reason));
    this.#setTimeout(0);
    this.#start();
    const outcome = await settled;
    unlink();
    if (outcome.status === "rejected") throw outcome.reason;
    return outcome.value;
  }

  #start(): void {
    const oldestHedge = this.#open[1];
    if (oldestHedge && this.#open.length >= maxOpen) {
      this.nodes.demote(oldestHedge.node);
      this.#abort(oldestHedge);
    }
    const node = this.nodes.pick(this.#asked);
    // Its idle connections may be as dead as that of the open request.
    if (this.#open.some((other) => other.node === node)) this.nodes.closeIdle(node);
    const attempt = { node, controller: new AbortController(), sent: false };
    this.#open.push(attempt);
    this.#asked.push(node);
    this.#awaitResponse(0);
    this.#send(attempt).then(
      (value) => this.#succeeded(attempt, value),
      (error: unknown) => this.#failed(attempt, error),
    );
  }

  async #send(attempt: Attempt): Promise<T> {
    const { call, nodes } = this;
    const { signal } = attempt.controller;
    const hedge = this.#asked.length > 1;
    const leave = hedge ? await this.window.hedges[this.#asked.length === 2 ? "first" : "later"].enter(signal) : undefined;
    try {
      // A renewal has no time to spare, and only the right cluster can grant it. Another cluster would report a loss.
      if (call.method !== "Extend") await nodes.verify(attempt.node, signal);
      signal.throwIfAborted();
      const { body, decode, waitMs = 0 } = call.prepare(hedge);
      if (!hedge) {
        this.#setTimeout(waitMs);
        this.#awaitResponse(waitMs);
      }
      attempt.sent = true;
      const sent = this.clock.now();
      const service = call.method === "Report" ? "HistoryService" : "LockService";
      const value = decode(await nodes.post(attempt.node, `${service}/${call.method}`, body, signal, waitMs), sent);
      if (call.failures?.(value).some(isLoss)) await nodes.verify(attempt.node, signal);
      return value;
    } catch (error) {
      if (isLoss(error)) await nodes.verify(attempt.node, signal);
      throw error;
    } finally {
      leave?.();
    }
  }

  #succeeded(attempt: Attempt, value: T): void {
    if (!this.#open.includes(attempt)) return;
    this.#leaveSlowerNodes(attempt);
    if (this.call.failures?.(value).some(blamesNode)) this.nodes.demote(attempt.node);
    this.#close(attempt);
    this.#stop();
    this.#settle({ status: "fulfilled", value });
  }

  #failed(attempt: Attempt, error: unknown): void {
    if (!this.#open.includes(attempt)) return;
    const final = !(error instanceof Failure) || error.kind === "final";
    if (final) this.#leaveSlowerNodes(attempt);
    if (blamesNode(error)) this.nodes.demote(attempt.node);
    this.#close(attempt);
    if (final || this.#open.length === 0) {
      this.#reject(error);
      return;
    }
    this.#inDoubt ||= error.inDoubt;
    this.#failures++;
    this.#hedgeAfter(0, pauseMs(this.#failures, askedMs(error, this.#failures, this.nodes.count), this.clock.random()));
  }

  #leaveSlowerNodes(winner: Attempt): void {
    for (const { node } of this.#open.slice(0, this.#open.indexOf(winner))) if (node !== winner.node) this.nodes.demote(node);
  }

  /** Schedules the next hedge. Once the limit of open requests is reached, the intervals double. */
  #awaitResponse(waitMs: number): void {
    const replaced = Math.max(this.#asked.length - this.#failures - maxOpen + 1, 0);
    this.#hedgeAfter(waitMs, this.nodes.patienceMs * 2 ** replaced);
  }

  #hedgeAfter(waitMs: number, delayMs: number): void {
    const { clock, running, call } = this;
    for (const cancel of this.#hedgeTimers) cancel();
    const limitMs = call.maxPauseMs?.(clock.now()) ?? Infinity;
    this.#hedgeTimers = [running.timer(running.now() + waitMs + Math.min(delayMs, limitMs), () => this.#start())];
    if (call.renewal) this.#hedgeTimers.push(clock.timer(clock.now() + limitMs, () => this.#start()));
  }

  #setTimeout(waitMs: number): void {
    if (this.call.renewal) return;
    const { timeoutMs } = this.nodes;
    this.#cancelTimeout();
    this.#cancelTimeout = this.running.timer(this.running.now() + waitMs + timeoutMs, () => {
      for (const { node } of this.#open) this.nodes.demote(node);
      this.#reject(nodeFailure(`no response within ${Math.round(timeoutMs)} ms`, false, { silentMs: timeoutMs }));
    });
  }

  #reject(error: unknown): void {
    this.#stop();
    const doubted = error instanceof Failure && this.#inDoubt;
    this.#settle({ status: "rejected", reason: doubted ? new Failure(error.error, error.kind, true, error.timing) : error });
  }

  #stop(): void {
    for (const cancel of [...this.#hedgeTimers, this.#cancelTimeout]) cancel();
    for (const attempt of this.#open) this.#abort(attempt);
  }

  #abort(attempt: Attempt): void {
    this.#inDoubt ||= attempt.sent;
    this.#close(attempt);
    attempt.controller.abort();
  }

  #close(attempt: Attempt): void {
    this.#open = this.#open.filter((other) => other !== attempt);
  }
}

function blamesNode(result: unknown): boolean {
  return result instanceof Failure && result.kind !== "final" && result.kind !== "busy";
}

function isLoss(result: unknown): boolean {
  return result instanceof Failure && result.error instanceof LostError;
}
