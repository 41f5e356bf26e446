import type { Granted } from "./acquisition.js";
import { onAbort, until } from "./async.js";
import type { Cluster } from "./cluster.js";
import { LostError, messageOf, UnavailableError } from "./errors.js";
import { releaseTimeoutMs, reportPlannedExpiry } from "./release.js";
import { decodeTerm, encodeLock } from "./wire.js";

/**
 * Extends a tick's lock to the window, and leaves it in the store. Rejects with LostError if a standby may run the tick again.
 *
 * That one request decides: it fails if the lock has expired, and after it the lock cannot expire within the window. The lock
 * is not released after a failure either, because the store may have applied the request.
 */
export async function markFinished(cluster: Cluster, { id, lease }: Granted, windowMs: number): Promise<void> {
  const { running } = cluster;
  const over = new AbortController();
  let why = "no node responded in time";
  const cancel = running.timer(running.now() + lease.ttlMs, () => over.abort(new UnavailableError(why)));
  const prepare = () => ({ body: encodeLock(id, windowMs), decode: decodeTerm });
  const call = { method: "Extend", prepare, signal: over.signal, maxPauseMs: (at: number) => lease.maxPauseMs(at) } as const;
  const unlink = onAbort(cluster.closed, () => over.abort(cluster.closed.reason));
  try {
    await cluster.call("release", call, Infinity, (failure) => (why = failure.message));
  } catch (error) {
    if (error instanceof LostError) throw error;
    throw new LostError(id.key, id.token, "expired", undefined, `the tick may not be marked as finished: ${messageOf(error)}`);
  } finally {
    cancel();
    unlink();
  }
  await until(running, running.now() + releaseTimeoutMs, cluster.track(reportPlannedExpiry(cluster, id)));
}
