export { Client } from "./client";
export {
  ClosedError,
  DlmError,
  HeldError,
  InvalidError,
  LimitError,
  type LossReason,
  LostError,
  PermissionDeniedError,
  ReleasedError,
  UnauthenticatedError,
  UnavailableError,
  UnsupportedError,
} from "./errors";
export type { CallOptions, Holder, KeyInfo, Leader, LeadOptions, Lock, LockOptions, TryOptions, Waiter } from "./types";
