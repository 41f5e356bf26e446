import { Acquisition, type Granted } from "./acquisition.js";
import type { Backend } from "./backend.js";
import type { Claim, Defaults } from "./claim.js";
import type { Clock } from "./clock.js";
import { Cluster, type Runtime } from "./cluster.js";
import { Grant } from "./grant.js";
import { Keeper } from "./keeper.js";
import { markFinished } from "./mark.js";
import { claimInTime, releaseAt } from "./once.js";
import type { Prepared } from "./race.js";
import { release } from "./release.js";
import type { Settings } from "./settings.js";
import type { KeyInfo } from "./types.js";
import { type OnOutage, warnOfRetries } from "./warnings.js";
import { decodeGet, decodePage } from "./wire.js";

/** Keeps locks in the dlm daemon. */
export class Daemon implements Backend {
  readonly clock: Clock;
  readonly defaults: Defaults;
  readonly grants: Iterable<Grant>;
  readonly #cluster: Cluster;
  readonly #keeper: Keeper;

  constructor(settings: Settings, runtime: Runtime) {
    this.#cluster = new Cluster(settings, runtime);
    this.#keeper = new Keeper(this.#cluster);
    this.clock = runtime.clock;
    this.defaults = settings;
    this.grants = this.#keeper.grants;
    runtime.transport.held = this.#keeper.grants;
  }

  acquire(claim: Claim, signal: AbortSignal, onOutage = warnOfRetries(claim.key)): Promise<Grant> {
    const acquire = (signal: AbortSignal, check?: () => void): Promise<Grant> => this.#acquire(claim, signal, onOutage, check);
    return claim.minHold ? claimInTime(this.clock, claim.minHold.ms, signal, acquire) : acquire(signal);
  }

  get(key: string, signal: AbortSignal, onOutage = warnOfRetries(key)): Promise<KeyInfo> {
    return this.#read("Get", { body: { key }, decode: decodeGet }, signal, onOutage);
  }

  async list(prefix: string, signal: AbortSignal): Promise<KeyInfo[]> {
    const locks: KeyInfo[] = [];
    let after = "";
    do {
      const page = await this.#read("List", { body: { prefix, after }, decode: decodePage }, signal, warnOfRetries(prefix));
      locks.push(...page.locks);
      after = page.nextAfter;
    } while (after);
    return locks;
  }

  close(): Promise<void> {
    return this.#cluster.close();
  }

  #acquire(claim: Claim, signal: AbortSignal, onOutage: OnOutage, check?: () => void): Promise<Grant> {
    const cluster = this.#cluster;
    const accept = (granted: Granted): Grant => {
      check?.();
      const end = claim.minHold && this.clock.now() + claim.minHold.ms;
      const grant = new Grant(granted.id, granted.lease, this.clock, (loss): Promise<void> => {
        if (grant.windowMs > 0 && !loss) return cluster.track(markFinished(cluster, granted, grant.windowMs));
        return end === undefined ? release(cluster, granted, loss) : releaseAt(end, cluster, granted, loss);
      });
      this.#keeper.add(grant);
      return grant;
    };
    return cluster.track(new Acquisition(cluster, claim, signal, onOutage).run(accept));
  }

  #read<T>(method: "Get" | "List", request: Prepared<T>, signal: AbortSignal, onOutage: OnOutage): Promise<T> {
    return this.#cluster.call("read", { method, prepare: () => request, signal, onOutage });
  }
}
