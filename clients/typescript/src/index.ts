export { Client } from "./client.js";
export {
  ClosedError,
  DlmError,
  HeldError,
  InvalidError,
  LimitError,
  type LossReason,
  LostError,
  PermissionDeniedError,
  QuotaExceededError,
  RateLimitedError,
  ReleasedError,
  UnauthenticatedError,
  UnavailableError,
  UnsupportedError,
} from "./errors.js";
export type { CallOptions, Holder, KeyInfo, Leader, LeadOptions, Lock, LockOptions, TryOptions, Waiter } from "./types.js";
