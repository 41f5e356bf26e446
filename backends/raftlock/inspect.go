package raftlock

import (
	"context"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

const keysPerPage = lockrules.DefaultListLimit

func (b *Backend) query(ctx context.Context, q state.Query) ([]driver.KeyInfo, error) {
	// No key is longer than this, so the rest cannot change the result.
	const significant = dlm.MaxKeyLen + 1
	q.Prefix, q.After = q.Prefix[:min(len(q.Prefix), significant)], q.After[:min(len(q.After), significant)]
	resp, err := b.forward(ctx, link.Request{Query: &q})
	if err != nil {
		return nil, err
	}
	return resp.Keys, nil
}

// Inspect implements [driver.Inspector]. It is linearizable.
func (b *Backend) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	keys, err := b.query(ctx, state.Query{Prefix: key, Exact: true, Limit: 1})
	if len(keys) == 0 {
		return driver.KeyInfo{Key: key}, err
	}
	return keys[0], nil
}

// List implements [driver.Inspector]. Each 1,000 keys are one linearizable read.
func (b *Backend) List(ctx context.Context, prefix, after string, limit int) (list []driver.KeyInfo, err error) {
	if limit <= 0 {
		limit = keysPerPage
	}
	for {
		page, err := b.query(ctx, state.Query{Prefix: prefix, After: after, Limit: min(limit-len(list), keysPerPage)})
		if err != nil {
			return nil, err
		}
		if list = append(list, page...); len(page) < keysPerPage || len(list) >= limit {
			return list, nil
		}
		after = page[len(page)-1].Key
	}
}
