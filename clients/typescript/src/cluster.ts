import { abortable, Gate, sleep, until } from "./async";
import type { Clock } from "./clock";
import { ClosedError } from "./errors";
import { exchange, type Runtime } from "./exchange";
import { Nodes } from "./nodes";
import { backoffMs, Retry, retryBudgetMs } from "./retry";
import type { Settings } from "./settings";
import type { Lane } from "./transport";
import { Failure, type Message } from "./wire";

export interface Call<T> {
  method: "Acquire" | "Extend" | "Release" | "Get" | "List";
  lane: Lane;
  body: Message;
  /** `sent` is the time just before this attempt. */
  decode: (response: Message, sent: number) => T;
  signal: AbortSignal;
  /** How long the daemon may wait for the key. */
  waitMs?: number;
  /** Shortens the URL's timeout. */
  limitMs?: number;
  onSend?: () => void;
}

/** Close waits for releases and withdrawals until none has succeeded in a period of this length. */
const closeTimeoutMs = 5000;

/** Sends calls of LockService to the selected node, and fails over. */
export class Cluster {
  readonly clock: Clock;
  readonly nodes: Nodes;
  readonly #closed = new AbortController();
  /** Aborts when the client has finished closing. */
  readonly closed: AbortSignal = this.#closed.signal;
  readonly #cleanups = new Set<Promise<unknown>>();
  /** The number of successful releases and withdrawals. */
  #freed = 0;
  // A burst of calls must not open so many connections at once that the handshakes delay renewals.
  readonly #gates = { renew: new Gate(Infinity), hold: new Gate(32), call: new Gate(32), wait: new Gate(64) };

  constructor(
    private readonly settings: Pick<Settings, "endpoints" | "timeoutMs">,
    private readonly runtime: Runtime,
  ) {
    this.clock = runtime.clock;
    this.nodes = new Nodes(settings.endpoints, runtime, this.closed);
  }

  /** Makes one attempt. Rejects with a Failure, or with the signal's reason. */
  async attempt<T>({ method, lane, body, decode, signal, waitMs, limitMs = Infinity, onSend }: Call<T>): Promise<T> {
    const timeoutMs = Math.min(this.settings.timeoutMs, limitMs);
    await abortable(this.nodes.select(timeoutMs), signal); // outside the gate, so that all calls see a failed probe at once
    const leave = await this.#gates[lane].enter(signal);
    try {
      const target = await abortable(this.nodes.select(timeoutMs), signal);
      // A waiter must keep calling to keep its place, so it passes the gate as soon as it has a connection.
      const request = {
        target,
        lane,
        method: `LockService/${method}`,
        body,
        signal,
        onSent: lane === "wait" ? leave : () => undefined,
      };
      try {
        signal.throwIfAborted();
        onSend?.();
        const sent = this.clock.now();
        const result = decode(await exchange(this.runtime, request, timeoutMs, waitMs), sent);
        if (Array.isArray(result) && result.some(blamesNode)) this.nodes.retire(target);
        return result;
      } catch (error) {
        if (blamesNode(error)) this.nodes.retire(target);
        throw error;
      }
    } finally {
      leave();
    }
  }

  /** Repeats a call while it fails for a passing reason. Rejects with a DlmError, or with the signal's reason. */
  async call<T>(call: Call<T>, outageMs = retryBudgetMs, background = false, onFailure?: (failure: Failure) => void): Promise<T> {
    for (const retry = new Retry(); ;) {
      try {
        return await this.attempt(call);
      } catch (failure) {
        if (!(failure instanceof Failure)) throw failure;
        onFailure?.(failure);
        if (!retry.allows(failure, this.clock.now(), this.nodes.count, { outageMs, refusalMs: 0 })) throw failure.error;
        await this.backOff(retry.failures, call.signal, background);
      }
    }
  }

  async backOff(failures: number, signal: AbortSignal, background = false): Promise<void> {
    const pauseMs = backoffMs(failures, this.clock.random());
    if (pauseMs > 0) await sleep(this.clock, pauseMs, signal, background);
  }

  /** Releases a lock or withdraws a request. The retries do not keep the process alive, but close waits for them. */
  free(body: Message, outageMs: number, onFailure?: (failure: Failure) => void): Promise<void> {
    const decode = (): void => {
      this.#freed++;
    };
    return this.track(
      this.call({ method: "Release", lane: "hold", body, decode, signal: this.closed }, outageMs, true, onFailure),
    );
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
      await until(this.clock, this.clock.now() + closeTimeoutMs, drained);
    }
    this.#closed.abort(new ClosedError());
    this.runtime.transport.close();
  }
}

function blamesNode(result: unknown): boolean {
  return result instanceof Failure && result.kind !== "final" && result.kind !== "busy";
}
