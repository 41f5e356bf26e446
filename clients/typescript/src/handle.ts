import { LostError, messageOf, type ReleasedError } from "./errors.js";
import { serializable } from "./json.js";
import type { Lock } from "./types.js";
import { warnUnreleased } from "./warnings.js";

export type Ending = LostError | ReleasedError;

/** Something that is held until it is lost or released. The first three methods read the clock, and can end it. */
export interface Holding {
  held(): boolean;
  /** Returns why it has ended. */
  ended(): Ending | undefined;
  remainingMs(): number;
  /** Calls the listener when it ends, or now if it has. */
  onEnd(listener: () => void): void;
  release(): Promise<void>;
  keys(): string[];
}

/**
 * Releases a holding at the end of the work under it, and rejects only with a loss. Any other failure is a warning: as an
 * error it would look like a failed acquisition, after which callers repeat the work.
 */
export function releaseAfterWork(holding: Holding): Promise<void> {
  return holding.release().catch((error: unknown) => {
    if (error instanceof LostError) throw error;
    warnUnreleased(holding.keys(), messageOf(error));
  });
}

type Handle = Omit<Lock, "key" | "owner" | "token">;

/** Returns the user's view of a holding, with the fields that identify it. */
export function handleOf<T extends object>(holding: Holding, identity: T): T & Handle {
  let signal: AbortSignal | undefined; // made on first use: it costs more than the rest of the handle
  const handle: Handle = {
    get signal() {
      return (signal ??= signalOf(holding));
    },
    get held() {
      return holding.held();
    },
    get remainingMs() {
      return holding.remainingMs();
    },
    check: () => check(holding),
    release: () => holding.release(),
    [Symbol.asyncDispose]: () => releaseAfterWork(holding),
  };
  return serializable(Object.assign(handle, identity));
}

function check(holding: Holding): void {
  const reason = holding.ended();
  if (reason) throw reason;
}

/** Returns a signal whose state is right even if no timer has run since the deadline. */
function signalOf(holding: Holding): AbortSignal {
  const controller = new AbortController();
  holding.held(); // AbortSignal.any and fetch read the internal state, which must be right from the start
  holding.onEnd(() => controller.abort(holding.ended()));
  return Object.defineProperties(controller.signal, {
    aborted: { get: () => !holding.held() },
    reason: { get: () => holding.ended() },
    throwIfAborted: { value: () => check(holding) },
  });
}
