package etcdlock

import (
	"context"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
)

const (
	defaultListLimit = 1000
	// pageSize is how many keys are read at once.
	pageSize = 1000
)

// Inspect implements [driver.Inspector]. Held and Waiting compare the clock of
// the machine that asked for the lock with that of this one, as etcd keeps no
// times; nothing is decided by them. Remaining is in full seconds.
func (b *Backend) Inspect(ctx context.Context, key string) (_ driver.KeyInfo, err error) {
	defer func() { err = b.diagnose(err) }()
	if err := b.enter(ctx); err != nil {
		return driver.KeyInfo{}, err
	}
	base := lockBase(b.opts.Prefix, key)
	resp, err := b.client.Get(ctx, base, clientv3.WithRange(lockEnd(b.opts.Prefix, key)), byCreation)
	if err != nil {
		return driver.KeyInfo{}, classify(ctx, err, base)
	}
	list, err := parseTickets(b.opts.Prefix, resp.Kvs)
	if err != nil {
		return driver.KeyInfo{}, err
	}
	info, leases := describe(key, list), holdersByLease{}
	leases.add(info, list)
	return info, b.fillRemaining(ctx, leases)
}

// describe describes a lock by its tickets, without Remaining.
func describe(key string, list []ticket) driver.KeyInfo {
	info := driver.KeyInfo{Key: key}
	now := time.Now()
	n := holders(list)
	for i, t := range list {
		info.Limit = list[0].limit
		age := time.Duration(0)
		if !t.made.IsZero() {
			age = max(now.Sub(t.made), 0)
		}
		if i < n {
			info.Holders = append(info.Holders, driver.HolderInfo{Owner: t.owner, Token: t.rev, Mode: t.mode, TTL: t.ttl, Held: age})
		} else {
			info.Waiters = append(info.Waiters, driver.WaiterInfo{Owner: t.owner, Mode: t.mode, Waiting: age})
		}
	}
	return info
}

// List implements [driver.Inspector].
func (b *Backend) List(ctx context.Context, prefix, afterKey string, limit int) (_ []driver.KeyInfo, err error) {
	defer func() { err = b.diagnose(err) }()
	if err := b.enter(ctx); err != nil {
		return nil, err
	}
	if limit <= 0 {
		limit = defaultListLimit
	}
	// What begins with NUL and is none of a lock comes before this.
	from := b.opts.Prefix + escapedNUL
	end := after(b.opts.Prefix + escape(prefix))
	from = max(from, b.opts.Prefix+escape(prefix))
	if afterKey != "" {
		from = max(from, lockEnd(b.opts.Prefix, afterKey))
	}
	var found []driver.KeyInfo
	var group []*mvccpb.KeyValue
	key, leases := "", holdersByLease{}
	flush := func() {
		if key == "" {
			return
		}
		list := ticketsAmong(b.opts.Prefix, group)
		sortByCreation(list)
		info := describe(key, list)
		leases.add(info, list)
		found = append(found, info)
		key, group = "", nil
	}
	for from < end {
		resp, err := b.client.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(pageSize))
		if err != nil {
			return nil, classify(ctx, err, b.opts.Prefix)
		}
		for _, kv := range resp.Kvs {
			t, ok := parseTicket(b.opts.Prefix, kv)
			if !ok || !strings.HasPrefix(t.key, prefix) {
				continue
			}
			if t.key != key {
				flush()
				if len(found) == limit {
					return found, b.fillRemaining(ctx, leases)
				}
				key = t.key
			}
			group = append(group, kv)
		}
		if !resp.More || len(resp.Kvs) == 0 {
			break
		}
		from = string(resp.Kvs[len(resp.Kvs)-1].Key) + "\x00"
	}
	flush()
	return found, b.fillRemaining(ctx, leases)
}

// ForceRelease implements [driver.Forcer]. Many grants take several transactions, and
// those who enter in between stay.
func (b *Backend) ForceRelease(ctx context.Context, key string, token int64) (_ []driver.HolderInfo, err error) {
	defer func() { err = b.diagnose(err) }()
	if err := b.enter(ctx); err != nil {
		return nil, err
	}
	base := lockBase(b.opts.Prefix, key)
	resp, err := b.client.Get(ctx, base, clientv3.WithRange(lockEnd(b.opts.Prefix, key)), byCreation)
	if err != nil {
		return nil, classify(ctx, err, base)
	}
	list := ticketsAmong(b.opts.Prefix, resp.Kvs)
	info, leases := describe(key, list), holdersByLease{}
	leases.add(info, list)
	_ = b.fillRemaining(ctx, leases) // only for the report; it must not prevent the release
	var held []driver.HolderInfo
	var ops, rights []clientv3.Op
	for i, h := range info.Holders {
		if token == 0 || h.Token == token {
			same := clientv3.Compare(clientv3.CreateRevision(list[i].name), "=", h.Token)
			remove := clientv3.OpDelete(list[i].name)
			held = append(held, h)
			ops = append(ops, clientv3.OpTxn([]clientv3.Cmp{same}, []clientv3.Op{remove}, nil))
			rights = append(rights, remove)
		}
	}
	var removed []driver.HolderInfo
	for n := maxMoves; len(ops) > 0; {
		n = min(n, len(ops))
		answer, _, err := b.txn(ctx, nil, ops[:n], rights[:n]) // see sharer.nested
		if n > 1 && tooMany(err) {
			n /= 2
			continue
		}
		if err != nil {
			return removed, classify(ctx, err, base)
		}
		for i, r := range answer.Responses {
			if r.GetResponseTxn().Succeeded { // else it has gone by itself
				removed = append(removed, held[i])
			}
		}
		held, ops, rights = held[n:], ops[n:], rights[n:]
	}
	return removed, nil
}
