import type { Granted } from "./acquisition.js";
import { until } from "./async.js";
import type { Cluster } from "./cluster.js";
import { ClosedError, LimitError, LostError, messageOf, UnavailableError } from "./errors.js";
import type { Call } from "./race.js";
import { warnUnreleased } from "./warnings.js";
import { encodeLock, type LockId } from "./wire.js";

/** How long release waits for the store. */
export const releaseTimeoutMs = 5000;

/** Frees the key of a lock that has ended. Rejects with the loss, if there was one. */
export async function release(cluster: Cluster, { id, lease }: Granted, loss: LostError | undefined): Promise<void> {
  if (loss?.reason === "gone" || loss?.reason === "taken") throw loss;
  // An expired lock is released too: a renewal without a response may have extended it.
  const failures = { inDoubt: false, last: "no node responded in time" };
  const freed = cluster.free(encodeLock(id), lease.ttlMs, (failure) => {
    failures.inDoubt ||= failure.inDoubt;
    failures.last = failure.message;
  });
  if (loss) throw loss;
  try {
    const end = cluster.running.now() + Math.max(releaseTimeoutMs, 2 * cluster.nodes.slownessMs);
    const confirmed = freed.then(() => true);
    if (await until(cluster.running, end, confirmed)) return;
  } catch (error) {
    // The lock was held when the release began. It is no loss if an earlier attempt freed it, or if it has expired since.
    if (error instanceof LostError && (failures.inDoubt || cluster.clock.now() >= lease.validUntil)) return;
    if (!(error instanceof UnavailableError || error instanceof LimitError || error instanceof ClosedError)) throw error;
    failures.last = messageOf(error);
  }
  // The work was exclusive, so this is no error for the caller.
  warnUnreleased([id.key], failures.last);
}

/** Tells the daemon that the expiry of a lock is no loss. It never rejects. */
export async function reportPlannedExpiry(cluster: Cluster, id: LockId): Promise<void> {
  const body = { ...encodeLock(id), plannedExpiry: true };
  const report: Call<void> = { method: "Report", prepare: () => ({ body, decode: () => undefined }), signal: cluster.closed };
  await cluster.attempt("release", report).catch(() => undefined); // the daemon may keep no history
}
