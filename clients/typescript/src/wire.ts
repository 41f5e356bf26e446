// The JSON form of the daemon's API. The daemon omits fields that have their zero value.

import {
  type DlmError,
  HeldError,
  InvalidError,
  LostError,
  PermissionDeniedError,
  PermitsError,
  QuotaExceededError,
  RateLimitedError,
  UnauthenticatedError,
  UnavailableError,
  UnsupportedError,
} from "./errors.js";
import { serializable } from "./json.js";
import type { KeyInfo } from "./types.js";

export type Message = Readonly<Record<string, unknown>>;

/** Identifies a lock in Extend and Release. */
export interface LockId {
  key: string;
  owner: string;
  token: bigint;
}

/**
 * What to do after a failure:
 * - node: try another node.
 * - busy: try the same node later.
 * - refused: try each node once. This lasts until an operator acts.
 * - outdated: as refused. The node's version does not know a field of the request.
 * - final: give up.
 */
export type FailureKind = "node" | "busy" | "refused" | "outdated" | "final";

/** What a failure says about time. */
export interface Timing {
  /** For a waiter: how soon it must call again to keep its place. */
  resumeWithinMs?: number;
  /** For a waiter: its place in the queue. */
  position?: number;
  /** How long the daemon or a proxy asks the client to stay away. */
  retryAfterMs?: number;
  /** For a timeout: how long the nodes had been silent. */
  silentMs?: number;
}

export interface Response {
  status: number;
  body: string;
  /** The Retry-After header. */
  retryAfter?: string | undefined;
}

/** The failure of one request. Users see only its `error`. */
export class Failure extends Error {
  constructor(
    readonly error: DlmError,
    readonly kind: FailureKind,
    /** Whether the store may have applied the request. */
    readonly inDoubt = false,
    readonly timing: Timing = {},
  ) {
    super(error.message);
  }
}

export function nodeFailure(message: string, inDoubt = true, timing: Timing = {}): Failure {
  return new Failure(new UnavailableError(message), "node", inDoubt, timing);
}

/** The daemon's own message may already say that it is busy, and when to return. */
function busy(why: string, retryAfterMs: number): Failure {
  const what = why.includes("busy") ? why : `the daemon is busy: ${why}`;
  const when = retryAfterMs > 0 ? `; retry after ${retryAfterMs / 1000}s` : "; retry later";
  const error = new RateLimitedError(why.includes("retry after") ? what : what + when, undefined, retryAfterMs);
  return new Failure(error, "busy", false, { retryAfterMs });
}

/** Returns the milliseconds that a Retry-After header asks for. It has seconds or a date. */
function headerMs(header = ""): number {
  if (/^\d{1,9}$/.test(header)) return Number(header) * 1000;
  return header.endsWith(" GMT") ? Math.max(Date.parse(header) - Date.now() || 0, 0) : 0;
}

const message = (value: unknown): Message => (typeof value === "object" && value !== null ? (value as Message) : {});
const list = (value: unknown): Message[] => (Array.isArray(value) ? value.map(message) : []);
const text = (value: unknown): string => (typeof value === "string" ? value : "");
const token = (value: unknown): bigint => BigInt(/^\d+$/.test(text(value)) ? text(value) : 0);
const ms = (value: unknown): number => (/^\d+(\.\d+)?s$/.test(text(value)) ? Number(text(value).replace("s", "e3")) : 0);
const malformed = (): Failure => nodeFailure("the response lacks the expected fields");

export function duration(milliseconds: number): string {
  return `${(Math.ceil(milliseconds) / 1000).toFixed(3)}s`;
}

export function encodeLock(id: LockId, ttlMs?: number): Message {
  return { key: id.key, owner: id.owner, token: String(id.token), ...(ttlMs === undefined ? {} : { ttl: duration(ttlMs) }) };
}

/** Returns a request or a response with `by` added to each fencing token in it. */
export function shiftTokens(original: Message, by: bigint): Message {
  if (by === 0n) return original;
  const shift = (name: string, value: unknown): unknown => (name === "token" && token(value) ? String(token(value) + by) : value);
  return message(JSON.parse(JSON.stringify(original, shift)));
}

/** Returns the message of a successful response, and throws a Failure for any other. */
export function decodeResponse({ status, body, retryAfter }: Response, request: Message): Message {
  let parsed: unknown;
  try {
    parsed = JSON.parse(body);
  } catch {
    // Reported below.
  }
  const response = message(parsed);
  if (status === 200 && response === parsed) return response;
  const detail = list(response.details).find((detail) => detail.type === "dlm.v1.Error");
  const retryAfterMs = headerMs(retryAfter);
  if (detail) throw decodeError(message(detail.debug), request, retryAfterMs);
  if (status === 429) throw busy("HTTP 429", retryAfterMs);
  if (response.code === "invalid_argument") {
    if (!text(response.message).includes("unknown field")) throw new Failure(new InvalidError(text(response.message)), "final");
    throw new Failure(new UnsupportedError("the daemon is too old for this client; upgrade it"), "outdated");
  }
  // The body is left out: a proxy's error page can quote the request's headers.
  const hint = status === 400 ? "; if the port uses TLS, write dlms://" : "";
  const why = `a proxy or another server responded instead of the daemon, with HTTP ${status}${hint}`;
  throw nodeFailure(why, true, { retryAfterMs });
}

function decodeError(detail: Message, request: Message, headerMs = 0): Failure {
  const retryAfterMs = ms(detail.retryAfter) || headerMs;
  const [key, why] = [text(request.key), text(detail.message)];
  switch (detail.reason) {
    case "REASON_HELD": {
      const held = message(detail.held);
      const timing = { resumeWithinMs: ms(held.resumeWithin), position: Number(held.position) || 0 };
      return new Failure(new HeldError(key, text(held.holder), ms(held.remaining)), "final", false, timing);
    }
    case "REASON_LOST":
      return new Failure(
        new LostError(key, token(request.token), message(detail.lost).reason === "taken" ? "taken" : "gone"),
        "final",
      );
    case "REASON_INVALID":
      return new Failure(detail.permitsMismatch ? new PermitsError(why) : new InvalidError(why), "final");
    case "REASON_UNSUPPORTED":
      return new Failure(new UnsupportedError(why), "final");
    case "REASON_UNAUTHENTICATED":
      return new Failure(new UnauthenticatedError(why), "refused");
    case "REASON_PERMISSION_DENIED":
      return new Failure(new PermissionDeniedError(why), "final");
    case "REASON_QUOTA_EXCEEDED":
      return new Failure(new QuotaExceededError(why), "final");
    case "REASON_RATE_LIMITED":
      return busy(why, retryAfterMs);
    case "REASON_GRANTS_PAUSED":
      return new Failure(new UnavailableError(why), "busy", false, { retryAfterMs });
    default:
      return new Failure(new UnavailableError(why), detail.storeRefused ? "refused" : "node", !detail.notApplied, {
        retryAfterMs,
      });
  }
}

/** The period for which the store granted or renewed a lock. */
export interface Term {
  /** The time just before the request was sent. */
  sent: number;
  ttlMs: number;
  /** Counts from `sent`. The daemon has subtracted the drift margin. */
  validForMs: number;
}

export function decodeTerm(response: Message, sent: number): Term {
  if (!response.ttl) throw malformed();
  return { sent, ttlMs: ms(response.ttl), validForMs: ms(response.validFor) };
}

export function decodeGrant(response: Message, sent: number): { id: LockId; term: Term } {
  const id = { key: text(response.key), owner: text(response.owner), token: token(response.token) };
  if (!id.owner || !id.token) throw malformed();
  return { id, term: decodeTerm(response, sent) };
}

/** Throws if the node could renew none of the locks for now, because another node may still succeed. */
export function decodeRenewals(response: Message, sent: number, locks: Message[]): (Term | Failure)[] {
  const results = list(response.results);
  if (results.length !== locks.length) throw malformed();
  const terms = results.map((result, i) =>
    result.error ? decodeError(message(result.error), locks[i] ?? {}) : decodeTerm(result, sent),
  );
  const [first] = terms;
  if (first instanceof Failure && terms.every((term) => term instanceof Failure && term.kind !== "final")) throw first;
  return terms;
}

export interface NodeInfo {
  available: boolean;
  leader: boolean;
  clusterId: string;
}

export function decodeInfo(response: Message): NodeInfo {
  if (!response.properties) throw malformed();
  return { available: response.available === true, leader: response.leader === true, clusterId: text(response.clusterId) };
}

export function decodeGet(response: Message): KeyInfo {
  if (!response.lock) throw malformed();
  return decodeKeyInfo(message(response.lock));
}

export function decodePage(response: Message): { locks: KeyInfo[]; nextAfter: string } {
  return { locks: list(response.locks).map(decodeKeyInfo), nextAfter: text(response.nextAfter) };
}

function decodeKeyInfo(info: Message): KeyInfo {
  const party = (entry: Message): { owner: string; shared: boolean } => ({
    owner: text(entry.owner),
    shared: entry.mode === "MODE_SHARED",
  });
  return {
    key: text(info.key),
    permits: Number(info.permits ?? 0),
    holders: list(info.holders).map((h) =>
      serializable({ ...party(h), token: token(h.token), ttlMs: ms(h.ttl), heldMs: ms(h.held), remainingMs: ms(h.remaining) }),
    ),
    waiters: list(info.waiters).map((w) => ({ ...party(w), waitingMs: ms(w.waiting) })),
  };
}
