// The queues of a pool and the tags in its labels. Go and Python use the same.

import { createHash } from "node:crypto";
import { byteOrder } from "./claim.js";
import { poolRole } from "./roles.js";
import type { KeyInfo } from "./types.js";

const maxKeyBytes = 512;

/** Returns the key on which the callers that want these items, in any order, wait for their turn. */
export function queueKey(pool: string, items: readonly string[]): string {
  const hash = createHash("sha256");
  for (const item of [...items].sort(byteOrder)) hash.update(item).update(Uint8Array.of(0xff));
  const key = `${pool}/queue-${hash.digest("hex").slice(0, 16)}`;
  return Buffer.byteLength(key) <= maxKeyBytes ? key : pool;
}

export function queueRole(count: number): string {
  return count > 1 ? `+count:${count}${poolRole}` : poolRole;
}

/** Returns the number of items that the callers in a queue want in total. */
export function demand({ holders, waiters }: KeyInfo): number {
  const counts = [...holders, ...waiters].map(({ owner }) => Number(/\+count:(\d{1,3})\+pool\/[^/]*$/.exec(owner)?.[1] ?? 1));
  return counts.reduce((sum, count) => sum + count, 0);
}

/** Returns the tag of a caller that waits for several items. Tags sort by time, and the 32-bit nonce breaks ties. */
export function rankTag(unixMs: number, nonce: number): string {
  return `+rank:${Math.max(unixMs, 0).toString(16).padStart(12, "0")}${nonce.toString(16).padStart(8, "0")}`;
}

/** Returns whether a caller with an earlier rank waits for an item. */
export function outranked(rank: string, { waiters }: KeyInfo): boolean {
  return waiters.some(({ owner }) => {
    const other = /(\+rank:[0-9a-f]{20})\+item(?::\d{1,3})?\/[^/]*$/.exec(owner)?.[1];
    return other !== undefined && other < rank;
  });
}
