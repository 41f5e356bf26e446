// The labels by which pools and ticks are recognized in the store. Go and Python use the same.

import type { Holder } from "./types.js";

export const maxLabelBytes = 128;
export const poolRole = "+pool";
export const onceRole = "+once";
export const standbyRole = "+standby";

/** Appends a role. The label is cut between two characters to leave room for it. */
export function withRole(label: string, role: string): string {
  const { read } = new TextEncoder().encodeInto(label, new Uint8Array(maxLabelBytes - role.length));
  return label.slice(0, read) + role;
}

/** The role counts the item's slashes, so that a reader can tell where the pool's name ends in the key. */
export function itemRole(item: string): string {
  const slashes = item.split("/").length - 1;
  return slashes > 0 ? `+item:${slashes}` : "+item";
}

export function runnerRole(windowMs: number, tookOver: boolean): string {
  return `+${tookOver ? "takeover" : "run"}:${windowMs / 1000}s`;
}

/** Returns what the holder of a tick's key is doing. A run under once claims it, and a plain lock blocks it. */
export function tickState({ owner, ttlMs, remainingMs }: Holder): "blocked" | "claimed" | "running" | "finished" {
  const role = /\+(?:run|takeover):(\d{1,9})s\/[^/]*$/.exec(owner);
  if (!role) return /\+once\/[^/]*$/.test(owner) ? "claimed" : "blocked";
  // A renewal that reaches the store after the mark can replace its TTL, but does not shorten the lease.
  const marked = ttlMs >= Number(role[1]) * 1000 || remainingMs > ttlMs + 1000;
  return marked ? "finished" : "running";
}
