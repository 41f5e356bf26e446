// What a claim with a minimum hold does differently on the daemon. The rules are those of Once in the Go package.

import type { Granted } from "./acquisition.js";
import { onAbort, sleep, until } from "./async.js";
import { coveringTtlMs } from "./claim.js";
import type { Clock } from "./clock.js";
import type { Cluster } from "./cluster.js";
import { LostError, messageOf, UnavailableError } from "./errors.js";
import { release, releaseTimeoutMs, reportPlannedExpiry } from "./release.js";
import { warn } from "./warnings.js";
import { decodeTerm, encodeLock } from "./wire.js";

/** It leaves time to connect, however short the minimum hold is. */
const minClaimWindowMs = 500;

/**
 * Gives an acquisition two thirds of the minimum hold. If it took longer, another host's hold could end meanwhile, and the
 * tick would run twice. `acquire` must call `checkInTime` before it accepts a grant, because the timer can be late.
 */
export async function claimInTime<T>(
  clock: Clock,
  minHoldMs: number,
  signal: AbortSignal,
  acquire: (signal: AbortSignal, checkInTime: () => void) => Promise<T>,
): Promise<T> {
  const cutoff = clock.now() + Math.max((minHoldMs * 2) / 3, minClaimWindowMs);
  const late = (): Error =>
    new UnavailableError("the tick is skipped: it was not claimed within two thirds of minHoldMs, so another host may have run it");
  const controller = new AbortController();
  const unlink = onAbort(signal, () => controller.abort(signal.reason));
  const cancel = clock.timer(cutoff, () => controller.abort(late()));
  try {
    return await acquire(controller.signal, () => {
      if (clock.now() > cutoff) throw late();
    });
  } finally {
    unlink();
    cancel();
  }
}

/**
 * Frees the key of a lock that has ended, but not before `end`. Until then the lease stays in the store, also if the client is
 * closed or the process exits. Rejects with the loss, if there was one.
 */
export async function releaseAt(end: number, cluster: Cluster, granted: Granted, loss: LostError | undefined): Promise<void> {
  const { clock, running } = cluster;
  if (clock.now() >= end) return release(cluster, granted, loss);
  if (loss && loss.reason !== "closed") throw loss;
  let failure = "no node responded in time";
  const kept = cluster.track(keep(end, cluster, granted)).catch((error: unknown) => {
    if (error instanceof LostError) throw error;
    failure = messageOf(error);
  });
  // A process that lives on frees the key on time. The lease lasts a little longer.
  sleep(clock, end - clock.now(), cluster.closed, true)
    .then(() => cluster.free(encodeLock(granted.id), granted.lease.ttlMs))
    .catch(() => undefined);
  await until(running, running.now() + Math.max(releaseTimeoutMs, 2 * cluster.nodes.slownessMs), kept);
  if (granted.lease.validUntil < end) {
    const warning = `cannot confirm minHoldMs for ${JSON.stringify(granted.id.key)}, so another host may run the tick again`;
    warn(`${warning}: ${failure}`);
  }
  if (loss) throw loss;
}

/** Makes the lease last until `end`, and tells the daemon that its expiry is no loss. */
async function keep(end: number, cluster: Cluster, { id, lease }: Granted): Promise<void> {
  const { clock, closed: signal } = cluster;
  // The lease usually lasts that long already. The call also finds a forced release, as a release would.
  const extend = () => ({ body: encodeLock(id, coveringTtlMs(Math.max(end - clock.now(), 0))), decode: decodeTerm });
  try {
    const { sent, validForMs } = await cluster.call("release", { method: "Extend", prepare: extend, signal });
    lease.validUntil = Math.max(lease.validUntil, sent + validForMs);
  } catch (error) {
    // The lock was held when the function returned. It is no loss if it has expired since, or was freed at the end of the hold.
    if (error instanceof LostError && clock.now() >= Math.min(lease.validUntil, end)) return;
    throw error;
  }
  await reportPlannedExpiry(cluster, id);
}
