package consullock

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Limits on concurrent requests, blocking queries excluded. Each request occupies
// a connection, and an agent accepts 200 per client address by default. Renewals
// have their own limit, and so have the writes of releases and renewals, so that they
// never queue behind other requests.
const (
	maxCalls = 24
	// A slow agent gets maxWritesInFlight batches each second. maxUrgent has room for four
	// seconds of them, because a batch that waits for a slot tends to time out in flight.
	maxUrgent   = 4 * maxWritesInFlight
	maxRenewals = 16
	// renewalSlotTime is how long a renewal counts towards its limit. It may wait for much
	// longer, and must not keep its own repetition from being sent.
	renewalSlotTime = 3 * time.Second
)

const (
	// maxTxnOps is the largest transaction that every supported version accepts.
	maxTxnOps = 64
	// blockingWait is how long a blocking query waits. Consul adds up to a sixteenth.
	blockingWait    = 10 * time.Second
	blockingTimeout = blockingWait + blockingWait/16 + 5*time.Second
)

// call sends a request when a slot is free, and classifies its error.
func (b *Backend) call(ctx context.Context, slots chan struct{}, send func(context.Context) error) (err error) {
	select {
	case slots <- struct{}{}:
	case <-ctx.Done():
		return storeerr.NotApplied(noResponse(ctx))
	}
	leave := sync.OnceFunc(func() { <-slots })
	defer leave()
	if slots == b.renewalSlots {
		defer time.AfterFunc(renewalSlotTime, leave).Stop()
		ctx = context.WithValue(ctx, renewalKey{}, true)
	}
	if slots != b.slots {
		ctx = context.WithValue(ctx, urgentKey{}, true)
	}
	defer pkg.Recover(&err)
	traced, request := b.stalls.Trace(ctx)
	defer request.Watch()()
	if err = send(traced); err != nil && ctx.Err() != nil {
		request.Abandon()
	}
	return b.classify(ctx, err)
}

// block sends a query that waits until its result is newer than index.
func (b *Backend) block(ctx context.Context, index uint64, send func(*api.QueryOptions) error) (err error) {
	ctx, cancel := context.WithTimeout(ctx, blockingTimeout)
	defer cancel()
	defer pkg.Recover(&err)
	traced, request := b.stalls.Trace(ctx)
	err = send((&api.QueryOptions{WaitIndex: index, WaitTime: blockingWait}).WithContext(traced))
	if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		request.Abandon()
	}
	return err
}

// consistent makes the leader verify its leadership before it responds.
func consistent(ctx context.Context) *api.QueryOptions {
	return (&api.QueryOptions{RequireConsistent: true}).WithContext(ctx)
}

func writeOptions(ctx context.Context) *api.WriteOptions {
	return new(api.WriteOptions).WithContext(ctx)
}

// txn sends a write transaction. If the response has errors, it had no effect.
func (b *Backend) txn(ctx context.Context, slots chan struct{}, ops api.TxnOps) (resp api.TxnResponse, err error) {
	err = b.call(ctx, slots, func(ctx context.Context) error {
		// The client's Txn method does not report the HTTP status.
		var success struct{ Results json.RawMessage }
		_, err := b.client.Raw().Write("/v1/txn", ops, &success, writeOptions(ctx))
		if err == nil && json.Unmarshal(success.Results, &resp.Results) != nil {
			return errNoResults
		}
		status, ok := errors.AsType[api.StatusError](err)
		if !ok || status.Code != http.StatusConflict || json.Unmarshal([]byte(status.Body), &resp) != nil || len(resp.Errors) == 0 {
			return err
		}
		for _, e := range resp.Errors {
			if strings.Contains(e.What, permissionDenied) || e.OpIndex < 0 || e.OpIndex >= len(ops) {
				return errors.New(e.What)
			}
		}
		return nil
	})
	return resp, err
}

// pairs returns a transaction's results for the keys with a prefix.
func pairs(results api.TxnResults, prefix string) (kvs []*api.KVPair) {
	for _, r := range results {
		if r.KV != nil && strings.HasPrefix(r.KV.Key, prefix) {
			kvs = append(kvs, r.KV)
		}
	}
	return kvs
}

// readPrefixes reads the keys with up to maxTxnOps prefixes in one transaction.
func (b *Backend) readPrefixes(ctx context.Context, slots chan struct{}, prefixes ...string) (kvs []*api.KVPair, err error) {
	ops := make(api.TxnOps, len(prefixes))
	for i, prefix := range prefixes {
		// Unlike get, get-tree does not fail the transaction if the key is missing.
		ops[i] = &api.TxnOp{KV: &api.KVTxnOp{Verb: api.KVGetTree, Key: prefix}}
	}
	err = b.call(ctx, slots, func(ctx context.Context) error {
		ok, resp, meta, err := b.client.Txn().Txn(ops, consistent(ctx))
		switch {
		case err != nil:
			return err
		case len(resp.Errors) > 0:
			return fmt.Errorf("the server rejected a read: %s", resp.Errors[0].What)
		case !ok:
			return api.StatusError{Code: http.StatusConflict}
		case len(resp.Results) == 0 && !meta.KnownLeader:
			return errNoResults
		}
		kvs = pairs(resp.Results, "")
		return nil
	})
	return kvs, err
}

// readVersions returns the modify index of each ticket that still exists. It first sends the
// requests in before, but does not wait for them if they are slow.
func (b *Backend) readVersions(ctx context.Context, slots chan struct{}, list []*ticket, before ...func() error) (map[*ticket]uint64, error) {
	var mu sync.Mutex
	versions := make(map[*ticket]uint64, len(list))
	requests := before
	for chunk := range slices.Chunk(list, maxTxnOps) {
		names := make([]string, len(chunk))
		for i, t := range chunk {
			names[i] = t.name
		}
		requests = append(requests, func() error {
			kvs, err := b.readPrefixes(ctx, slots, names...)
			mu.Lock()
			defer mu.Unlock()
			for _, t := range chunk {
				if i := slices.IndexFunc(kvs, func(kv *api.KVPair) bool { return kv.CreateIndex == t.create && kv.Key == t.name }); i >= 0 {
					versions[t] = kvs[i].ModifyIndex
				}
			}
			return err
		})
	}
	err := overlapIfSlow(requests)
	return versions, err
}

// read returns the current snapshot of a lock.
func (b *Backend) read(ctx context.Context, base string) (snap snapshot, err error) {
	var doubtful bool
	err = b.call(ctx, b.slots, func(ctx context.Context) error {
		snap, doubtful, err = b.querySnapshot(base, consistent(ctx))
		return err
	})
	if err == nil && doubtful {
		err = b.checkReadable(ctx, base)
	}
	return snap, err
}

// querySnapshot also reports whether the snapshot may be empty because of ACLs.
func (b *Backend) querySnapshot(base string, q *api.QueryOptions) (snap snapshot, doubtful bool, err error) {
	kvs, meta, err := b.client.KV().List(base, q)
	if err := fromConsul(meta, err); err != nil {
		return snap, false, err
	}
	if meta.ResultsFilteredByACLs {
		return snap, false, b.hiddenKeys()
	}
	snap, err = parseSnapshot(base, kvs)
	snap.index = meta.LastIndex
	return snap, len(kvs) == 0 && mayHideKeys(meta), err
}
