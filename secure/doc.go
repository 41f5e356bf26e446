// Package secure adds admission control to a lock manager: allowed keys, TTL
// bounds, rate limits and quotas per client. Use it in a server that takes locks
// on behalf of clients it does not fully trust.
//
// [New] wraps a manager with a [Policy]. Each call's context identifies a client;
// see [WithClient]. A call that violates the policy does not reach the store. It
// returns a [*DeniedError], which names the limit and says when to retry.
//
// # Quotas
//
// A lock counts against the quotas from the start of its acquisition until its
// Done channel closes, however it ends. Each re-entry counts as another lock. An
// acquisition that fails, is cancelled or panics stops counting when it returns.
//
// # Limits
//
//   - Limits apply to one wrapper in one process, and are not stored. Three
//     servers with the same policy admit three times as much.
//   - The wrapper does not authenticate. It trusts [WithClient] or Policy.Client.
//   - Code in this process can bypass the policy through the methods of a
//     [dlm.Lock] or of the wrapped manager.
//   - Automatic renewal keeps a lock forever if its client never releases it. Set
//     Policy.MaxHold to prevent that.
//   - The policy does not reorder waiters. The store's queue decides who is next.
package secure
