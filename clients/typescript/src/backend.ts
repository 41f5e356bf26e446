import type { Claim, Defaults } from "./claim.js";
import type { Clock } from "./clock.js";
import type { Grant } from "./grant.js";
import type { KeyInfo } from "./types.js";
import type { OnOutage } from "./warnings.js";

/** Where a client's locks are kept. Arguments have been validated, and a call rejects with the reason of its signal. */
export interface Backend {
  readonly clock: Clock;
  readonly defaults: Defaults;
  /** The locks that have not ended. */
  readonly grants: Iterable<Grant>;
  /** `onOutage` replaces the warning of a call that keeps failing, here and in `get`. */
  acquire(claim: Claim, signal: AbortSignal, onOutage?: OnOutage): Promise<Grant>;
  get(key: string, signal: AbortSignal, onOutage?: OnOutage): Promise<KeyInfo>;
  list(prefix: string, signal: AbortSignal): Promise<KeyInfo[]>;
  /** Is called once, after the release of all locks has begun. */
  close(): Promise<void>;
}
