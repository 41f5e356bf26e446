// Becomes the runner of a tick, or stands by while another host runs it. The rules are those of Takeover in the Go package.

import { onAbort, sleep } from "./async.js";
import type { Backend } from "./backend.js";
import { type TickClaim, ttlCheckSuffix } from "./claim.js";
import { HeldError, InvalidError, LimitError, PermissionDeniedError, UnauthenticatedError, UnavailableError } from "./errors.js";
import { discard, Grant, keepUnlessAborted } from "./grant.js";
import { runnerRole, tickState, withRole } from "./roles.js";
import type { Holder } from "./types.js";

/** The longest pause between a standby's requests. */
const pollMs = 1000;

const canPass = (error: unknown): error is Error =>
  error instanceof HeldError || error instanceof UnavailableError || error instanceof LimitError;

const windowOver = (): Error =>
  new UnavailableError("the tick is skipped: the window is over, so another host may have finished it");

/** It polls instead of waiting in the key's queue: a finished run keeps the key, and no waiter is told of that. */
export class Standby {
  #sawRunner = false;
  /** Why the latest poll did not get the lock. */
  #lastError: Error | undefined;

  constructor(
    private readonly backend: Backend,
    private readonly tick: TickClaim,
  ) {}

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
    const { clock } = this.backend;
    try {
      return await this.#try(signal);
    } catch (error) {
      if (!(error instanceof HeldError)) throw error;
      this.#lastError = error;
    }
    for (;;) {
      const outcome = await this.#poll(signal);
      if (outcome instanceof Grant) return outcome;
      let pauseMs = pollMs * (1 - clock.random() / 2);
      if (outcome) this.#standBy(outcome);
      if (outcome && outcome.remainingMs > 0) pauseMs = Math.min(pauseMs, outcome.remainingMs + 1);
      await sleep(clock, pauseMs, signal);
    }
  }

  /** Resolves to the key's holder, or to the lock if the key was free, or to undefined after a failure that can pass. */
  async #poll(signal: AbortSignal): Promise<Grant | Holder | undefined> {
    try {
      const { holders } = await this.backend.get(this.tick.key, signal);
      return holders[0] ?? (await this.#try(signal));
    } catch (error) {
      // Wrong credentials fail a new call at once, but do not end a wait.
      const refused = error instanceof UnauthenticatedError || error instanceof PermissionDeniedError;
      if (!(canPass(error) || (refused && this.#sawRunner))) throw error;
      this.#lastError = error;
      return undefined;
    }
  }

  /** Throws HeldError unless the holder is a runner that has not finished. */
  #standBy(holder: Holder): void {
    this.#lastError = new HeldError(this.tick.key, holder.owner, holder.remainingMs);
    if (tickState(holder) !== "running") throw this.#lastError;
    this.#sawRunner = true;
  }

  #try(signal: AbortSignal): Promise<Grant> {
    const { tick } = this;
    signal.throwIfAborted();
    return this.backend.acquire({ ...tick, label: withRole(tick.label, runnerRole(tick.windowMs, this.#sawRunner)) }, signal);
  }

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
