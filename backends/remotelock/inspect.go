package remotelock

import (
	"cmp"
	"context"
	"fmt"

	"github.com/go-dlm/dlm"
	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
)

// maxReads keeps reads from using up the 1,000 streams of a connection, which renewals need.
const maxReads = 256

// enterRead waits until another read may start.
func (b *Backend) enterRead(ctx context.Context) (leave func(), err error) {
	select {
	case b.reads <- struct{}{}:
		return func() { <-b.reads }, nil
	case <-ctx.Done():
		return nil, apiconv.NotApplied(fmt.Errorf("the client is busy with %d other reads: %w", maxReads, ctx.Err()))
	}
}

// read runs a call without effects, and repeats it once if its node fails.
func read[T any](ctx context.Context, b *Backend, rpc func(*node) (*T, error)) (*T, error) {
	if err := b.nodes.check(ctx); err != nil {
		return nil, err
	}
	leave, err := b.enterRead(ctx)
	if err != nil {
		return nil, err
	}
	defer leave()
	for retry := true; ; retry = false {
		n, err := b.nodes.get(ctx)
		if err != nil {
			return nil, err
		}
		stop := b.nodes.watch(ctx, n)
		res, err := rpc(n)
		stop()
		err = b.rpcError(ctx, n, err)
		if !retry || !nodeFailed(err) || ctx.Err() != nil {
			return res, err
		}
	}
}

// Inspect implements [driver.Inspector]. Other clients' owners end in "@CLIENT".
func (b *Backend) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	if err := apiconv.CheckNames(key, ""); err != nil {
		return driver.KeyInfo{}, err
	}
	res, err := read(ctx, b, func(n *node) (*dlmv1.GetResponse, error) { return n.locks.Get(ctx, &dlmv1.GetRequest{Key: key}) })
	return apiconv.DecodeKeyInfo(res.GetLock()), err
}

// List implements [driver.Inspector]. It returns only keys that the client may use.
func (b *Backend) List(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
	if err := cmp.Or(apiconv.CheckText("prefix", prefix, dlm.MaxKeyLen), apiconv.CheckText("after", after, dlm.MaxKeyLen)); err != nil {
		return nil, err
	}
	if limit <= 0 {
		limit = apiconv.MaxPage
	}
	var infos []driver.KeyInfo
	for {
		req := &dlmv1.ListRequest{Prefix: prefix, After: after, Limit: apiconv.Count(limit - len(infos))}
		res, err := read(ctx, b, func(n *node) (*dlmv1.ListResponse, error) { return n.locks.List(ctx, req) })
		if err != nil {
			return nil, err
		}
		infos = append(infos, apiconv.Map(res.Locks, apiconv.DecodeKeyInfo)...)
		if res.NextAfter <= after || len(infos) >= limit {
			return infos, nil
		}
		after = res.NextAfter
	}
}
