import { isDate } from "node:util/types";
import { InvalidError } from "./errors.js";
import { maxLabelBytes, onceRole, withRole } from "./roles.js";
import type { Settings } from "./settings.js";
import type { LeadOptions, LockOptions, MultiOptions, OnceOptions, TakeoverOptions } from "./types.js";

/** A validated request for a lock. */
export interface Claim {
  key: string;
  ttlMs: number;
  waitMs: number;
  graceMs: number;
  /** What is left of `graceMs` on a slow store. */
  minGraceMs: number;
  shared: boolean;
  permits: number;
  label: string;
  /** An election retries without limit. */
  election: boolean;
  /**
   * The key stays locked for `ms` from the grant, which `ttlMs` covers. Renewals ask only for `renewTtlMs`: no call shortens a
   * lease, so the whole TTL again could keep the key locked at the next tick.
   */
  minHold?: { ms: number; renewTtlMs: number };
}

/** A request for some of a pool's items. */
export interface PoolClaim {
  /** Its key is the pool's name, and its label has no role yet. */
  claim: Claim;
  items: string[];
  count: number;
}

/** A request to run a tick with takeover. Its label has no role yet. */
export interface TickClaim extends Claim {
  /** A whole number of seconds. */
  windowMs: number;
  retryFailed: boolean;
}

export type Defaults = Pick<Settings, "ttlMs" | "waitMs" | "label">;

/** It ends the key on which a tick's runner tries a TTL as long as the window. */
export const ttlCheckSuffix = "/ttl-check";

const maxKeys = 64;
const maxItems = 256;
const takeoverTtlMs = 30_000;
const maxTtlMs = 366 * 24 * 3600_000;

export function lockClaim(key: string, options: LockOptions, defaults: Defaults): Claim {
  checkOptions(options, ["ttlMs", "waitMs", "shared", "permits", "label", "signal"]);
  const { ttlMs = defaults.ttlMs, waitMs = defaults.waitMs, shared = false, permits = 1, label = defaults.label } = options;
  checkKey(key);
  checkRange("ttlMs", ttlMs, 1, maxTtlMs);
  checkRange("waitMs", waitMs, 0, Infinity);
  checkRange("permits", permits, 1, 2 ** 30);
  checkLabel("label", label);
  if (!Number.isInteger(permits)) throw new InvalidError(`permits is ${permits}, must be an integer`);
  if (typeof shared !== "boolean") throw new InvalidError("shared must be true or false");
  if (shared && permits > 1) throw new InvalidError("shared cannot be combined with permits");
  return { key, ttlMs: Math.ceil(ttlMs), waitMs, graceMs: 0, minGraceMs: 0, shared, permits, label, election: false };
}

/** Returns a claim for each distinct key. They are in the order of their UTF-8 bytes, as in Go, so that callers cannot deadlock. */
export function multiClaims(keys: readonly string[], options: MultiOptions, defaults: Defaults): Claim[] {
  const given: unknown = keys; // narrowing `keys` would make its elements any
  if (!Array.isArray(given)) throw new InvalidError("keys must be an array");
  checkOptions(options, ["ttlMs", "waitMs", "label", "signal"]);
  const claims = [...new Set(keys)].map((key) => lockClaim(key, options, defaults));
  checkRange("the number of different keys", claims.length, 1, maxKeys);
  return claims.sort((a, b) => byteOrder(a.key, b.key));
}

export function poolClaim(pool: string, items: readonly string[], count: number, options: MultiOptions, defaults: Defaults): PoolClaim {
  const given: unknown = items; // narrowing `items` would make its elements any
  if (!Array.isArray(given)) throw new InvalidError("items must be an array");
  checkOptions(options, ["ttlMs", "waitMs", "label", "signal"]);
  checkRange("the number of items", items.length, 1, maxItems);
  const claim = lockClaim(pool, options, defaults);
  const label = claim.label || defaults.label; // the daemon names the client only in an empty label, and this one has a role
  for (const [i, item] of items.entries()) {
    checkText("an item", item, Math.max(511 - Buffer.byteLength(pool), 0));
    if (item === "") throw new InvalidError("an item is empty");
    if (items.indexOf(item) < i) throw new InvalidError(`the pool has the item ${JSON.stringify(item)} twice`);
  }
  checkRange("count", count, 1, Math.min(items.length, maxKeys));
  if (!Number.isInteger(count)) throw new InvalidError(`count is ${count}, must be an integer`);
  return { claim: { ...claim, label }, items: [...items], count };
}

export function byteOrder(a: string, b: string): number {
  return Buffer.compare(Buffer.from(a), Buffer.from(b));
}

/** Returns a TTL that lasts for the given time in spite of the drift margin and a late timer. */
export function coveringTtlMs(ms: number): number {
  return Math.ceil(ms + ms / 20 + 20);
}

/** Without a tick the key is that of `dlm run KEY`. With one it is that of Go's Once, whose job is the key. */
export function onceClaim(key: string, options: OnceOptions, defaults: Defaults): Claim {
  checkOptions(options, ["minHoldMs", "tick", "ttlMs", "label", "signal"]);
  const { minHoldMs, tick, label } = options;
  checkKey(key);
  checkRange("minHoldMs", minHoldMs, 1, maxTtlMs / 2);
  const covering = coveringTtlMs(minHoldMs);
  const { ttlMs = defaults.ttlMs } = options;
  const claim = lockClaim(tickKey(key, tick), { ttlMs, label, waitMs: 0 }, defaults);
  const renewTtlMs = options.ttlMs === undefined ? Math.min(claim.ttlMs, covering) : claim.ttlMs;
  return {
    ...claim,
    label: withRole(claim.label || defaults.label, onceRole),
    ttlMs: Math.max(covering, renewTtlMs),
    minHold: { ms: minHoldMs, renewTtlMs },
  };
}

/** Its key is that of onceClaim, so that hosts can change between the two one at a time. */
export function takeoverClaim(key: string, options: TakeoverOptions, defaults: Defaults): TickClaim {
  checkOptions(options, ["windowMs", "tick", "ttlMs", "retryFailed", "label", "signal"]);
  checkKey(key);
  checkRange("windowMs", options.windowMs, 1, maxTtlMs);
  const windowMs = Math.ceil(options.windowMs / 1000) * 1000;
  const { tick, ttlMs = Math.min(takeoverTtlMs, windowMs / 3), retryFailed = false, label } = options;
  // Standbys tell a finished run by its TTL, so that of a running one must be well below it.
  checkRange("ttlMs, which is at most half the window,", ttlMs, 1, windowMs / 2);
  if (typeof retryFailed !== "boolean") throw new InvalidError("retryFailed must be true or false");
  const claim = lockClaim(tickKey(key, tick), { ttlMs, label, waitMs: 0 }, defaults);
  checkText("key", claim.key, 512 - ttlCheckSuffix.length);
  return { ...claim, label: claim.label || defaults.label, windowMs, retryFailed };
}

function tickKey(key: string, tick: string | Date | undefined): string {
  return tick === undefined ? key : `${key}@${tickName(tick)}`;
}

/** A date gets the name that Go's TickAt gives it, which has no trailing zeros in the fraction. */
function tickName(tick: string | Date): string {
  if (isDate(tick)) {
    if (Number.isNaN(tick.getTime())) throw new InvalidError("tick is an invalid date");
    return tick.toISOString().replace(/\.?0*Z$/, "Z");
  }
  checkText("tick", tick, 512);
  if (tick.includes("@")) throw new InvalidError('tick must not contain "@"');
  return tick;
}

/** An election is an exclusive lock whose label is the node id, as in the Go package. */
export function leadClaim(key: string, options: LeadOptions): Claim {
  checkOptions(options, ["nodeId", "ttlMs", "graceMs", "signal"]);
  checkLabel("nodeId", options.nodeId);
  if (options.nodeId === "") throw new InvalidError("nodeId is empty");
  const claim = lockClaim(key, { ttlMs: options.ttlMs }, { ttlMs: 15_000, waitMs: Infinity, label: options.nodeId });
  const { graceMs = claim.ttlMs / 5 } = options;
  checkRange("graceMs", graceMs, 0, claim.ttlMs * 0.48); // leaves time for a renewal and its retries
  return { ...claim, graceMs, minGraceMs: options.graceMs ?? graceMs / 2, election: true };
}

export function checkKey(key: string): void {
  checkText("key", key, 512);
  if (key === "") throw new InvalidError("key is empty");
}

export function checkText(name: string, value: unknown, maxBytes: number): void {
  if (typeof value !== "string" || /\p{Surrogate}/u.test(value))
    throw new InvalidError(`${name} must be a string of valid Unicode`);
  if (Buffer.byteLength(value) > maxBytes)
    throw new InvalidError(`${name} has ${Buffer.byteLength(value)} bytes, must have at most ${maxBytes}`);
}

/** Refuses a misspelled option, which would otherwise select the default. */
export function checkOptions(options: unknown, names: string[]): void {
  if (typeof options !== "object" || options === null || options instanceof AbortSignal) {
    throw new InvalidError(`the options must be an object with any of: ${names.join(", ")}`);
  }
  const unknown = Object.keys(options).find((name) => !names.includes(name));
  if (unknown) throw new InvalidError(`unknown option ${JSON.stringify(unknown)}, must be one of: ${names.join(", ")}`);
}

function checkLabel(name: string, label: string): void {
  checkText(name, label, maxLabelBytes);
  if (/[^!-~\x80-\uffff]/.test(label)) throw new InvalidError(`${name} must be printable text without spaces`);
}

function checkRange(name: string, value: unknown, least: number, most: number): void {
  if (typeof value !== "number") throw new InvalidError(`${name} must be a number`);
  if (!(value >= least && value <= most)) throw new InvalidError(`${name} is ${value}, must be between ${least} and ${most}`);
}
