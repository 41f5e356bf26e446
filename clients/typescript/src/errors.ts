/** The base class of all errors of this package. */
export class DlmError extends Error {
  override name = "DlmError";

  /** Adds the message, which JSON.stringify leaves out of other errors. */
  toJSON(): Record<string, unknown> {
    return { ...Object.fromEntries(Object.entries(this)), message: this.message };
  }
}

/** An argument, the URL or a file that it names is wrong. Retrying will not help. */
export class InvalidError extends DlmError {
  override name = "InvalidError";
}

/** The key is in use with another number of permits. Users see it as an InvalidError. */
export class PermitsError extends InvalidError {}

/** The key is held or has waiters, and the wait is over. */
export class HeldError extends DlmError {
  override name = "HeldError";

  constructor(
    readonly key: string,
    /** The owner of a current lock, or "" if it is unknown. */
    readonly holder: string,
    /** How long that lock lasts unless it is renewed. */
    readonly remainingMs: number,
  ) {
    super(`${JSON.stringify(key)} is ${holder ? `held by ${JSON.stringify(holder)}` : "held or has waiters"}`);
  }
}

const lossMessages = {
  expired: "it was not renewed in time",
  gone: "the store no longer has it",
  taken: "another owner holds the key",
  closed: "the client was closed",
};

export type LossReason = "expired" | "gone" | "taken" | "closed";

/** The lock ended before its release. The work under it may not have been exclusive. */
export class LostError extends DlmError {
  override name = "LostError";

  constructor(
    readonly key: string,
    readonly token: bigint,
    readonly reason: LossReason,
    options?: { cause: unknown },
    /** Why the last renewal failed, or "". */
    readonly renewalFailure = "",
  ) {
    const also = options?.cause instanceof Error ? `; the function failed with: ${options.cause.message}` : "";
    const why = renewalFailure && ` (${renewalFailure})`;
    super(`the lock on ${JSON.stringify(key)} was lost: ${lossMessages[reason]}${why}${also}`, options);
  }

  /** Lets loggers serialize the error: JSON.stringify refuses a bigint. */
  override toJSON(): Record<string, string> {
    return { name: this.name, message: this.message, key: this.key, token: String(this.token), reason: this.reason };
  }
}

/** The lock was used after its release. */
export class ReleasedError extends DlmError {
  override name = "ReleasedError";
}

/** No node could serve the request. */
export class UnavailableError extends DlmError {
  override name = "UnavailableError";
}

/** The credentials are missing, unknown or expired. */
export class UnauthenticatedError extends DlmError {
  override name = "UnauthenticatedError";
}

/** The client may not use this operation or key. */
export class PermissionDeniedError extends DlmError {
  override name = "PermissionDeniedError";
}

/** The client has reached a rate limit or a quota of the daemon. */
export class LimitError extends DlmError {
  override name = "LimitError";
}

/** The daemon is busy, or the client calls too often. */
export class RateLimitedError extends LimitError {
  override name = "RateLimitedError";

  constructor(
    message?: string,
    options?: { cause?: unknown },
    /** How long the daemon asked the client to stay away, or 0 if it did not say. */
    readonly retryAfterMs = 0,
  ) {
    super(message, options);
  }
}

/** The client has too many locks or waiters. */
export class QuotaExceededError extends LimitError {
  override name = "QuotaExceededError";
}

/** The store or the daemon's version lacks the feature. */
export class UnsupportedError extends DlmError {
  override name = "UnsupportedError";
}

/** The client is closed. */
export class ClosedError extends DlmError {
  override name = "ClosedError";

  constructor() {
    super("the client is closed");
  }
}

// A program can have several copies of this package: as ESM and as CommonJS, or in a bundle. Each class marks its instances
// with a global symbol, so that instanceof accepts the errors of every copy. A user's subclass has no mark of its own.
for (const [name, type] of Object.entries({
  ClosedError,
  DlmError,
  HeldError,
  InvalidError,
  LimitError,
  LostError,
  PermissionDeniedError,
  QuotaExceededError,
  RateLimitedError,
  ReleasedError,
  UnauthenticatedError,
  UnavailableError,
  UnsupportedError,
})) {
  const mark = Symbol.for(`dlm-client.${name}`);
  Object.defineProperty(type.prototype, mark, { value: true });
  Object.defineProperty(type, Symbol.hasInstance, {
    value(this: unknown, value: unknown): boolean {
      return this === type ? mark in Object(value) : Function.prototype[Symbol.hasInstance].call(this, value);
    },
  });
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message.trim() : String(error);
}

/** Returns the code of a Node.js error, such as ENOENT, or "". */
export function codeOf(error: unknown): string {
  return typeof error === "object" && error !== null && "code" in error ? String(error.code) : "";
}
