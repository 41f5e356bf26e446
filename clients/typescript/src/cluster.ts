import { abortable, sleep, until } from "./async.js";
import type { Clock } from "./clock.js";
import { ClosedError } from "./errors.js";
import { Nodes } from "./nodes.js";
import { LongPolls, maxLongPolls } from "./polls.js";
import { type Call, Race, Window } from "./race.js";
import { Retry, retryBudgetMs } from "./retry.js";
import { RunningClock } from "./running.js";
import type { Settings } from "./settings.js";
import type { Transport } from "./transport.js";
import { Failure, type Message } from "./wire.js";

export interface Runtime {
  clock: Clock;
  transport: Transport;
}

/** Each kind of call has its own window, so that none queues behind another kind. */
export type Lane = "renew" | "release" | "acquire" | "confirm" | "longPoll" | "shortPoll" | "read";

/** The shortest pause that a deadline forces on a release. */
const minPauseMs = 500;
/** Close waits for releases and withdrawals until none has succeeded in a period of this length. */
const closeTimeoutMs = 5000;

/** Sends calls of LockService to the selected node, and fails over. */
export class Cluster {
  readonly clock: Clock;
  /** The clock for timeouts. */
  readonly running: Clock;
  readonly nodes: Nodes;
  readonly longPolls = new LongPolls();
  readonly #closed = new AbortController();
  /** Aborts when the client has finished closing. */
  readonly closed: AbortSignal = this.#closed.signal;
  readonly #cleanups = new Set<Promise<unknown>>();
  /** The number of successful releases and withdrawals. */
  #freed = 0;
  // A burst of calls must not open so many connections at once that the handshakes delay renewals.
  readonly #windows: Record<Lane, Window> = {
    renew: new Window(128),
    release: new Window(32),
    acquire: new Window(32),
    confirm: new Window(maxLongPolls),
    longPoll: new Window(maxLongPolls),
    shortPoll: new Window(16),
    read: new Window(16),
  };

  constructor(
    settings: Pick<Settings, "endpoints" | "timeoutMs" | "tokenOffset">,
    private readonly runtime: Runtime,
  ) {
    this.clock = runtime.clock;
    this.running = new RunningClock(runtime.clock);
    this.nodes = new Nodes(settings, runtime.transport, this.running, this.closed);
  }

  /** Makes one attempt, with its hedges. Rejects with a Failure, or with the signal's reason. */
  async attempt<T>(lane: Lane, call: Call<T>): Promise<T> {
    const { nodes } = this;
    // This comes before the window, so that all calls see a failed survey at once.
    if (nodes.count === 0) await abortable(nodes.connect(), call.signal);
    const window = this.#windows[lane];
    const leave = await window.calls.enter(call.signal);
    try {
      return await new Race(call, window, nodes, this.clock, this.running).run();
    } finally {
      leave();
    }
  }

  /** Repeats a call while it fails for a passing reason. Rejects with a DlmError, or with the signal's reason. */
  async call<T>(lane: Lane, call: Call<T>, outageMs = retryBudgetMs, onFailure?: (failure: Failure) => void): Promise<T> {
    const { clock } = this;
    for (const retry = new Retry(); ;) {
      try {
        return await this.attempt(lane, call);
      } catch (failure) {
        if (!(failure instanceof Failure)) throw failure;
        onFailure?.(failure);
        const patience = { outageMs, refusalMs: 0, maxPauseMs: call.maxPauseMs?.(clock.now()) ?? Infinity };
        const pauseMs = retry.next(failure, this.running.now(), this.nodes.count, clock.random(), patience);
        if (pauseMs === undefined) throw failure.error;
        if (retry.shouldWarn(this.running.now(), pauseMs)) call.onOutage?.(failure.error);
        if (pauseMs > 0) await sleep(clock, pauseMs, call.signal, lane === "release");
      }
    }
  }

  /** Releases a lock or withdraws a request. The retries do not keep the process alive, but close waits for them. */
  free(body: Message, outageMs: number, onFailure?: (failure: Failure) => void): Promise<void> {
    const decode = (): void => {
      this.#freed++;
    };
    const end = this.clock.now() + outageMs;
    const maxPauseMs = (at: number): number => Math.max((end - at) / 2, minPauseMs);
    const call = { method: "Release", prepare: () => ({ body, decode }), signal: this.closed, maxPauseMs } as const;
    return this.track(this.call("release", call, outageMs, onFailure));
  }

  /** Makes close wait for the promise. Its rejection counts as handled. */
  track<T>(promise: Promise<T>): Promise<T> {
    const forget = (): boolean => this.#cleanups.delete(promise);
    this.#cleanups.add(promise);
    promise.then(forget, forget);
    return promise;
  }

  async close(): Promise<void> {
    const drain = async (): Promise<void> => {
      while (this.#cleanups.size > 0) await Promise.allSettled(this.#cleanups);
    };
    const drained = drain();
    for (let before = -1; this.#cleanups.size > 0 && this.#freed > before;) {
      before = this.#freed;
      await until(this.running, this.running.now() + closeTimeoutMs, drained);
    }
    this.#closed.abort(new ClosedError());
    this.runtime.transport.close();
  }
}
