package zklock

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/driver"
)

// Release implements [driver.Backend].
func (b *Backend) Release(ctx context.Context, lease driver.Lease) error {
	id := recordID{lease.Key, lease.Owner}
	pick := func(*record) (*slot, error) { return b.slotOf(id), nil }
	_, err := withRecord(ctx, b, id, pick, func(s *session, r *record) (struct{}, error) {
		return struct{}{}, b.release(ctx, s, r, &lease)
	})
	return err
}

func (b *Backend) release(ctx context.Context, s *session, r *record, l *driver.Lease) error {
	if err := b.settle(ctx, s, r); err != nil {
		return err
	}
	b.mu.Lock()
	there := r.name != "" && (l.Token == 0 || r.held && r.token == l.Token)
	path, alone := b.path(r.key, r.name), r.alone && b.keys[r.key].records == 1
	var heirs []contender
	if there {
		r.held, r.watched, r.leaving = false, false, true // that it goes is no news from here on
		heirs = b.heirs(s, r)
	}
	b.mu.Unlock()
	if !there {
		if err := s.sync(); err != nil {
			return err
		}
		if l.Token == 0 {
			return b.withdraw(ctx, s, l)
		}
		return b.lost(s, l)
	}
	err := b.remove(s, l.Key, path, alone, heirs...)
	if err != nil && !errors.Is(err, zk.ErrNoNode) {
		b.mu.Lock()
		r.held, r.leaving = r.name != "" && l.Token != 0, false // so that it can be tried again
		b.mu.Unlock()
		return classify(err, path)
	}
	b.mu.Lock()
	r.clear()
	b.mu.Unlock()
	if err != nil && l.Token != 0 {
		return b.lost(s, l)
	}
	return nil
}

// withdraw removes what an owner has that is not known here: nothing, or what it
// got through another backend.
func (b *Backend) withdraw(ctx context.Context, s *session, l *driver.Lease) error {
	snap, err := s.look(l.Key, false)
	if err != nil {
		return err
	}
	for _, c := range snap.list {
		if c.unknown || c.owner != l.Owner {
			continue
		}
		if err := alive(ctx); err != nil {
			return err
		}
		path := b.path(l.Key, c.name)
		if err := b.remove(s, l.Key, path, len(snap.list) == 1); err != nil && !errors.Is(err, zk.ErrNoNode) {
			return classify(err, path)
		}
	}
	return nil
}

// maxHeirs bounds how many tickets one release proves.
const maxHeirs = 32

// heirs are the tickets of ours that hold the key once a node has gone, as far as
// is known. The mutex is held.
func (b *Backend) heirs(s *session, r *record) []contender {
	v := s.views[r.key]
	if v == nil {
		return nil
	}
	i := find(v.list, r.name)
	if i < 0 {
		return nil
	}
	rest := v.list[i+1:]
	if i > 0 {
		rest = slices.Concat(v.list[:i], rest)
	}
	var heirs []contender
	for _, c := range rest[:holders(rest)] {
		if o := b.ours(s, r.key, &c); o != nil && !o.held && !o.leaving && !o.proven && len(heirs) < maxHeirs {
			heirs = append(heirs, c)
		}
	}
	return heirs
}

// remove deletes a node, and its parent with it if it has no other child. Our own
// waiters hear of it here, and not only when the server tells us. The same request
// proves that those are there that hold the key then.
func (b *Backend) remove(s *session, key, path string, alone bool, heirs ...contender) (err error) {
	defer func() {
		if err == nil || errors.Is(err, zk.ErrNoNode) {
			b.mu.Lock()
			defer b.mu.Unlock()
			s.departed(key, path[strings.LastIndexByte(path, '/')+1:])
		}
	}()
	if alone {
		res, err := s.multi(key,
			&zk.DeleteRequest{Path: path, Version: -1}, &zk.DeleteRequest{Path: b.parent(key), Version: -1})
		if err == nil || len(res) == 0 || res[0].Error != nil || !refusal(err) {
			return err
		}
		// Others have come, or the parent may not be deleted.
	}
	if len(heirs) > 0 {
		ops := []any{&zk.DeleteRequest{Path: path, Version: -1}}
		for _, c := range heirs {
			ops = append(ops, &zk.CheckVersionRequest{Path: b.path(key, c.name), Version: -1})
		}
		res, err := s.multi(key, ops...)
		if err == nil {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.tidy[key] = struct{}{}
			for _, c := range heirs {
				if o := b.ours(s, key, &c); o != nil {
					o.proven = true
				}
			}
			return nil
		}
		if len(res) == 0 || res[0].Error != nil || !refusal(err) {
			return err
		}
		// One of them has gone.
	}
	sent := time.Now()
	err = s.conn.Delete(path, -1)
	if err == nil {
		b.proven(s, sent)
		b.mu.Lock()
		b.tidy[key] = struct{}{}
		b.mu.Unlock()
	}
	return err
}

// settle finds out what became of a request that was not answered.
func (b *Backend) settle(ctx context.Context, s *session, r *record) error {
	b.mu.Lock()
	unsure := r.unsure
	b.mu.Unlock()
	if !unsure {
		return nil
	}
	if err := s.beat(); err != nil {
		return err
	}
	if err := alive(ctx); err != nil {
		return err
	}
	snap, err := s.look(r.key, false)
	if err != nil {
		return err
	}
	var found contender
	for _, c := range snap.list {
		if c.owner == r.owner && c.session == s.id {
			found = c
			break
		}
	}
	if found.name == "" {
		b.mu.Lock()
		defer b.mu.Unlock()
		r.clear()
		return nil
	}
	stat, ok, err := s.stat(b.path(r.key, found.name))
	if err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !ok || stat.EphemeralOwner != s.id {
		r.clear()
		return nil
	}
	r.s, r.name, r.mode, r.limit, r.token, r.unsure = s, found.name, found.mode, found.limit, stat.Czxid, false
	r.alone = len(snap.list) == 1
	return nil
}
