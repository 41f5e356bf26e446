package consullock

import (
	"context"
	"net/http"

	"github.com/hashicorp/consul/api"
)

// Consul's client reports "not found" for any 404, a proxy's too. Consul itself
// reports keys that the token cannot read as missing. Neither may pass for a free
// lock or an ended session.

var (
	errNoIndex   = api.StatusError{Code: http.StatusNotFound, Body: "no X-Consul-Index header"}
	errNoResults = api.StatusError{Code: http.StatusOK, Body: "no transaction results"}
)

// fromConsul fails a query whose response has no index. Consul's is at least 1.
func fromConsul(meta *api.QueryMeta, err error) error {
	if err == nil && meta.LastIndex == 0 {
		return errNoIndex
	}
	return err
}

// mayHideKeys reports whether an empty result may be due to ACLs. Consul does not
// tell a request without a token that it has filtered the result.
func mayHideKeys(meta *api.QueryMeta) bool {
	return meta.ResultsFilteredByACLs || meta.DefaultACLPolicy == "deny"
}

// checkReadable returns a permission error unless the token can read the lock at
// base. Unlike a read, check-index reports a missing permission.
func (b *Backend) checkReadable(ctx context.Context, base string) error {
	_, err := b.txn(ctx, b.slots, api.TxnOps{{KV: &api.KVTxnOp{Verb: api.KVCheckIndex, Key: base + lockName}}})
	return err
}
