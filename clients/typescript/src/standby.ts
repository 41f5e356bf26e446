// Becomes the runner of a tick, or stands by while another host runs it. The rules are those of Takeover in the Go package.

import { onAbort, sleep } from "./async.js";
import type { Backend } from "./backend.js";
import { type TickClaim, ttlCheckSuffix } from "./claim.js";
import {
  HeldError,
  InvalidError,
  LimitError,
  PermissionDeniedError,
  PermitsError,
  UnauthenticatedError,
  UnavailableError,
} from "./errors.js";
import { discard, type Grant, keepUnlessAborted } from "./grant.js";
import { Presence } from "./presence.js";
import { runnerRole, tickState, withRole } from "./roles.js";
import type { KeyInfo } from "./types.js";
import { type OnOutage, warn } from "./warnings.js";

/** The longest pause between a standby's requests. */
const pollMs = 1000;

const isConflict = (error: unknown): boolean => error instanceof HeldError || error instanceof PermitsError;

/** Wrong credentials and TLS settings fail a new call, but do not end a wait. */
const isRefusal = (error: unknown): boolean =>
  error instanceof UnauthenticatedError ||
  error instanceof PermissionDeniedError ||
  (error instanceof UnavailableError && /ca and server_name|the port uses TLS/.test(error.message));

const canPass = (error: unknown): boolean =>
  isConflict(error) || error instanceof UnavailableError || error instanceof LimitError;

const windowOver = (): Error =>
  new UnavailableError("the tick is skipped: the window is over, so another host may have finished it");

/** It polls the key, because a finished run keeps it, and no waiter is told of that. */
export class Standby {
  #sawHolder = false;
  #sawRunner = false;
  /** Whether the current outage has been reported. */
  #warned = false;
  /** Why the latest poll did not get the lock. */
  #lastError: Error | undefined;
  readonly #presence: Presence;

  constructor(
    private readonly backend: Backend,
    private readonly tick: TickClaim,
  ) {
    this.#presence = new Presence(backend, tick);
  }

  /** Resolves to the tick's lock if this host is to run it. */
  async run(signal: AbortSignal): Promise<Grant> {
    const { clock } = this.backend;
    const { windowMs } = this.tick;
    // A run that finishes after this moment keeps its key for a window from then. So a key that is free before the cutoff has
    // no finished run that this standby failed to see. The rest is the drift margin.
    const cutoff = clock.now() + windowMs - (windowMs / 100 + 1);
    const over = new AbortController();
    const unlink = onAbort(signal, () => over.abort(signal.reason));
    const cancel = clock.timer(cutoff, () => over.abort(this.#lastError ?? windowOver()));
    const grant = await this.#pollUntilGranted(over.signal).finally(() => {
      unlink();
      cancel();
    });
    try {
      if (clock.now() > cutoff) throw windowOver(); // the process was paused, and the timer is late
      await this.#checkWindow(signal);
    } catch (error) {
      await discard(grant);
      throw error;
    }
    return keepUnlessAborted(grant, signal);
  }

  async #pollUntilGranted(signal: AbortSignal): Promise<Grant> {
    try {
      let grant = await this.#request(0, signal);
      while (!grant) grant = await this.#poll(signal);
      return grant;
    } catch (error) {
      await this.#presence.close();
      throw error;
    }
  }

  #pauseMs(): number {
    return pollMs * (1 - this.backend.clock.random() / 2);
  }

  /** Reads the key, and requests it unless a run holds it. Pauses if that gives no lock. */
  async #poll(signal: AbortSignal): Promise<Grant | undefined> {
    let pauseMs = this.#pauseMs();
    let grant: Grant | undefined;
    const info = await this.#read(signal);
    if (info) {
      const [holder] = info.holders;
      if (!holder) grant = await this.#request(0, signal);
      // A semaphore's queue admits no plain lock.
      else if (tickState(holder) === "blocked" && info.permits <= 1) grant = await this.#queue(signal);
      else {
        this.#presence.show();
        if (holder.remainingMs > 0) pauseMs = Math.min(pauseMs, holder.remainingMs + 1);
      }
    }
    if (!grant) await sleep(this.backend.clock, pauseMs, signal);
    return grant;
  }

  /** Resolves to the key's state, or to undefined after a failure that can pass. Rejects with HeldError to skip the tick. */
  async #read(signal: AbortSignal): Promise<KeyInfo | undefined> {
    const info = await this.#unlessFailing(() => this.backend.get(this.tick.key, signal, this.#warnOnce), signal);
    for (const holder of info?.holders ?? []) {
      const state = tickState(holder);
      this.#lastError = new HeldError(this.tick.key, holder.owner, holder.remainingMs);
      this.#sawHolder = true;
      if (state === "blocked") continue;
      if (state !== "running") throw this.#lastError;
      this.#sawRunner = true;
      this.#warned = false;
    }
    return info;
  }

  /**
   * Waits in the key's queue, because other locks may follow each other without leaving the key free. Keeps reading the key,
   * in case a host further ahead runs the tick.
   */
  async #queue(signal: AbortSignal): Promise<Grant | undefined> {
    const over = new AbortController();
    const unlink = onAbort(signal, () => over.abort(signal.reason));
    this.#watch(over.signal).catch((error: unknown) => over.abort(error));
    try {
      return await this.#request(Infinity, over.signal);
    } finally {
      unlink();
      over.abort();
    }
  }

  async #watch(signal: AbortSignal): Promise<never> {
    for (;;) {
      await sleep(this.backend.clock, this.#pauseMs(), signal);
      await this.#read(signal);
    }
  }

  /** Resolves to the tick's lock, or to undefined after a failure that can pass. */
  #request(waitMs: number, signal: AbortSignal): Promise<Grant | undefined> {
    const { tick } = this;
    this.#presence.hide(); // it may count towards a limit on this client's locks
    const label = withRole(tick.label, runnerRole(tick.windowMs, this.#sawRunner));
    return this.#unlessFailing(() => this.backend.acquire({ ...tick, label, waitMs }, signal, this.#warnOnce), signal);
  }

  /** Makes a request. Records a failure that can pass, and warns once of an outage. */
  async #unlessFailing<T>(request: () => Promise<T>, signal: AbortSignal): Promise<T | undefined> {
    signal.throwIfAborted();
    try {
      return await request();
    } catch (error) {
      signal.throwIfAborted();
      const passes = isRefusal(error) ? this.#sawHolder : canPass(error);
      if (!passes || !(error instanceof Error)) throw error;
      this.#lastError = error;
      if (!isConflict(error)) this.#warnOnce(error);
      return undefined;
    }
  }

  readonly #warnOnce: OnOutage = (error) => {
    if (this.#warned) return;
    this.#warned = true;
    warn(`cannot use the daemon for ${JSON.stringify(this.tick.key)}; retrying until the window ends: ${error.message}`);
  };

  /**
   * Fails if the daemon refuses the window as a TTL. No run could then be marked as finished, and every host would run the job.
   * Only a request reveals that limit. It uses another key, because a delayed one could look like a finished run.
   */
  async #checkWindow(signal: AbortSignal): Promise<void> {
    const { tick } = this;
    try {
      await discard(await this.backend.acquire({ ...tick, key: tick.key + ttlCheckSuffix, ttlMs: tick.windowMs }, signal));
    } catch (error) {
      if (canPass(error)) return;
      const why = `a finished tick cannot stay locked for the window of ${tick.windowMs} ms`;
      for (const type of [InvalidError, PermissionDeniedError])
        if (error instanceof type && error !== signal.reason) throw new type(`${why}: ${error.message}`, { cause: error });
      throw error;
    }
  }
}
