// A clock that tests move, and a network of scripted nodes.

import { backendKey, Client } from "../src/client";
import type { Clock } from "../src/clock";
import { Daemon } from "../src/daemon";
import { readSettings } from "../src/settings";
import type { Request, Transport } from "../src/transport";
import { type Message, nodeFailure, type Response } from "../src/wire";

const settle = (): Promise<void> => new Promise((resolve) => setImmediate(resolve));

export class FakeClock implements Clock {
  /** Assigning to it passes time as a blocked event loop does: no timer runs. */
  time = 0;
  readonly timers = new Set<{ at: number; fn: () => void; background: boolean }>();

  now = (): number => this.time;
  random = (): number => 0;

  timer(at: number, fn: () => void, background = false): () => void {
    const timer = { at, fn, background };
    this.timers.add(timer);
    return () => this.timers.delete(timer);
  }

  /** Runs all timers up to and including the given time. */
  async runTo(end: number): Promise<void> {
    for (;;) {
      await settle();
      const [next] = [...this.timers].sort((a, b) => a.at - b.at);
      if (!next || next.at > end) break;
      this.timers.delete(next);
      this.time = Math.max(this.time, next.at);
      next.fn();
    }
    this.time = end;
  }

  /** Blocks the event loop in steps. After each, it runs only the timers that were set before. */
  async stall(stepMs: number, steps: number): Promise<void> {
    for (let i = 0; i < steps; i++) {
      await settle();
      this.time += stepMs;
      for (const timer of [...this.timers].sort((a, b) => a.at - b.at)) {
        if (timer.at > this.time || !this.timers.delete(timer)) continue;
        timer.fn();
        await settle();
      }
    }
  }
}

export interface Seen {
  at: number;
  host: string;
  method: string;
  body: Message;
}

/** A response after a delay. An infinite delay is a silent node, and status 0 a broken connection. */
export interface Reply {
  status: number;
  body: object | string;
  delay?: number;
  retryAfter?: string;
}

export const ok = (body: object, delay = 0): Reply => ({ status: 200, body, delay });
export const silent: Reply = { status: 0, body: "", delay: Infinity };
export const reset: Reply = { status: 0, body: "" };
export const outdated: Reply = { status: 400, body: { code: "invalid_argument", message: 'unknown field "requestId"' } };

export function refusal(reason: string, fields: object = {}, delay = 0): Reply {
  const debug = { reason: `REASON_${reason}`, message: reason, ...fields };
  return { status: 400, body: { code: "any", details: [{ type: "dlm.v1.Error", debug }] }, delay };
}

/** Reports whether the request asks for a lock. */
export const acquires = ({ method }: Seen): boolean => method === "TryLock" || method === "Acquire";

export const millis = (duration: unknown): number => Math.round(parseFloat(String(duration)) * 1000);

/** Responds as the daemon does to a waiter: at the end of the call's wait. */
export function held({ body }: Seen): Reply {
  return refusal("HELD", { held: { holder: "other/1", remaining: "4s", resumeWithin: "5s" } }, millis(body.wait) || 0);
}

/** A term with the daemon's drift margin of 1 %. */
export const term = (ttlMs: number): object => ({ ttl: `${ttlMs / 1000}s`, validFor: `${(ttlMs - ttlMs / 100) / 1000}s` });

/** Responds as a daemon on which every key is free. */
export function healthy({ host, method, body }: Seen): Reply {
  switch (method) {
    case "Info":
      return ok({ properties: {}, available: true, leader: host === "a", clusterId: "one" });
    case "Acquire":
      return ok({ key: body.key, owner: "me/1", token: "9007199254740993", ...term(Math.min(millis(body.ttl), 7500)) });
    case "TryLock":
      return ok({ key: body.key, owner: "me/1", token: "9007199254740993", ...term(millis(body.ttl)) });
    case "Extend":
      return ok(body.locks ? { results: (body.locks as Message[]).map(({ ttl }) => term(millis(ttl))) } : term(millis(body.ttl)));
    default:
      return ok({});
  }
}

export class World implements Transport {
  readonly clock = new FakeClock();
  readonly seen: Seen[] = [];
  readonly client: Client;
  readonly closedIdle: string[] = [];
  open = 0;
  #contended = false;
  /** Overrides the healthy response, unless it returns undefined. */
  script: (request: Seen) => Reply | undefined = () => undefined;

  constructor(url = "dlm://a,b,c") {
    const daemon = new Daemon(readSettings(url, {}), { clock: this.clock, transport: this });
    this.client = new Client(undefined, { [backendKey]: daemon });
  }

  /** Makes each key look held to the TryLock with which an acquisition begins, so that it goes on to Acquire. */
  contended(): this {
    this.#contended = true;
    return this;
  }

  /** Gives these replies to the next calls of a method. */
  next(method: string, ...replies: Reply[]): void {
    this.script = (request) => (request.method === method ? replies.shift() : undefined);
  }

  /** Returns the calls of a method as HOST@TIME. */
  calls(method: string): string[] {
    return this.seen.filter((request) => request.method === method).map(({ host, at }) => `${host}@${at}`);
  }

  bodies(method: string): Message[] {
    return this.seen.filter((request) => request.method === method).map(({ body }) => body);
  }

  /** Records when and how a promise settles. */
  watch<T>(promise: Promise<T>): { at?: number; value?: T; error?: unknown } {
    const result = {};
    promise.then(
      (value) => Object.assign(result, { at: this.clock.time, value }),
      (error: unknown) => Object.assign(result, { at: this.clock.time, error }),
    );
    return result;
  }

  /** Whether anything would keep the process alive. */
  get busy(): boolean {
    return this.open > 0 || [...this.clock.timers].some((timer) => !timer.background);
  }

  resolve: Transport["resolve"] = ({ host, port }) => Promise.resolve([{ ip: host, host, port }]);
  closeIdle: Transport["closeIdle"] = ({ host }) => void this.closedIdle.push(`${host}@${this.clock.time}`);
  close = (): void => undefined;

  post({ target, method, body, signal }: Request): Promise<Response> {
    const request = { at: this.clock.time, host: target.host, method: method.replace(/.*\//, ""), body };
    this.seen.push(request);
    this.open++;
    const refused = this.#contended && request.method === "TryLock" ? refusal("HELD") : undefined;
    const { status, body: content, delay, retryAfter } = refused ?? this.script(request) ?? healthy(request);
    return new Promise<Response>((resolve, reject) => {
      const respond = (): void => {
        if (status === 0) reject(nodeFailure("connection reset"));
        else resolve({ status, retryAfter, body: typeof content === "string" ? content : JSON.stringify(content) });
      };
      if (!delay) respond();
      const cancel = delay && delay < Infinity ? this.clock.timer(this.clock.time + delay, respond) : undefined;
      signal.addEventListener("abort", () => {
        cancel?.();
        reject(nodeFailure("aborted"));
      });
    }).finally(() => this.open--);
  }
}
