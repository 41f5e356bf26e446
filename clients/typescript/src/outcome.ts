import { LostError } from "./errors.js";

/**
 * What became of the function that was passed to withLock or one of its relatives.
 * - "not run": it was not called, so a retry repeats no work.
 * - "ran": it ran under the lock. It may have failed.
 * - "ran unprotected": it ran, but the lock was lost, so another holder may have run too.
 */
export type Outcome = "not run" | "ran" | "ran unprotected";

// The outcomes of errors and of calls' promises. All copies of this package in a program share them.
const shared = globalThis as Record<symbol, WeakMap<object, Outcome> | undefined>;
const outcomes = (shared[Symbol.for("dlm-client.outcomes")] ??= new WeakMap());

const isObject = (value: unknown): value is object => Object(value) === value;

/**
 * Returns whether the function ran, given the error of withLock or one of its relatives. If calls are nested, it describes the
 * outermost one that the error has left. An error that has such an error as its `cause` has the same outcome.
 *
 * The result is "ran" unless a retry is known to be safe. That includes a value that is no object, and a signal's reason that
 * another call's function has thrown. For an exact result in those cases, pass the call's own promise after it has rejected.
 */
export function outcomeOf(error: unknown): Outcome {
  const seen = new Set<object>();
  for (let link = error; isObject(link) && !seen.has(link); link = causeOf(link)) {
    seen.add(link);
    const outcome = outcomes.get(link);
    if (outcome) return outcome;
    if (link instanceof LostError) return "ran unprotected"; // from a lock without a function
  }
  return "ran";
}

/** `await using` wraps a failed disposal in a SuppressedError if the block has failed too. */
function causeOf(error: object): unknown {
  if ("suppressed" in error && "error" in error) return error.error;
  return "cause" in error ? error.cause : undefined;
}

/** A call's outcome so far. */
export interface Progress {
  outcome: Outcome;
}

/** Makes a call that acquires locks. If it fails, records the outcome that it has left in `progress`. */
export function recordingOutcome<T>(call: (progress: Progress) => Promise<T>): Promise<T> {
  const progress: Progress = { outcome: "not run" };
  const promise = call(progress).catch((error: unknown) => {
    const { outcome } = progress;
    outcomes.set(promise, outcome);
    // Calls can share an error, such as a signal's reason. One that did not run must not hide that another did.
    if (isObject(error) && (outcome !== "not run" || !outcomes.has(error))) outcomes.set(error, outcome);
    throw error;
  });
  return promise;
}
