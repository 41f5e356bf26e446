package zklock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/driver"
)

const (
	// maxTries bounds how often a node is to be created against a state of the
	// key that turns out to be old.
	maxTries = 64
	// maxLooks bounds how often a queue is looked at that changes meanwhile.
	maxLooks = 16
	// maxToken is the first number that a token must not reach.
	maxToken = int64(1) << 53
)

// errGone says that the owner's node is not there any more.
var errGone = errors.New("zklock: the node is gone")

// errState says that the state against which a node was to be created is old.
var errState = errors.New("zklock: the state has changed")

// acquisition is one call of Acquire.
type acquisition struct {
	ctx   context.Context
	b     *Backend
	req   driver.Request
	start time.Time
	s     *session
	r     *record

	// These come with the creation of the node.
	made bool
	stat *zk.Stat    // of the parent
	list []contender // what was there, if it is known, up to the node itself
}

// outcome makes an error that says "had no effect" one that does not, if the call
// has made the owner's node and failed later: nobody would remove it otherwise.
func (a *acquisition) outcome(err error) error {
	if !errors.Is(err, driver.ErrNotApplied) && !errors.Is(err, driver.ErrInvalid) {
		return err
	}
	a.b.mu.Lock()
	defer a.b.mu.Unlock()
	if !a.made || a.r.s != a.s || a.r.name == "" {
		return err
	}
	return fmt.Errorf("zklock: %w after the lock node was created: %v", errNoReply, err)
}

func (a *acquisition) run() (driver.Lease, error) {
	a.b.mu.Lock()
	a.r.manager = a.req.Manager
	a.b.mu.Unlock()
	for range 3 {
		if err := a.b.settle(a.ctx, a.s, a.r); err != nil {
			return driver.Lease{}, err
		}
		a.b.mu.Lock()
		known, other := a.r.name != "", a.r.mode != a.req.Mode || a.r.limit != a.req.Limit
		a.b.mu.Unlock()
		if !known {
			lease, err := a.enter()
			if !errors.Is(err, errGone) {
				return lease, err
			}
			continue
		}
		if other {
			return driver.Lease{}, invalidf("owner already uses key %q with a different mode or limit", a.req.Key)
		}
		lease, err := a.look(nil)
		if !errors.Is(err, errGone) {
			return lease, err
		}
		// Somebody has removed it. This is a new request then.
		a.b.mu.Lock()
		if a.r.s == a.s && a.r.name != "" {
			name := a.r.name
			a.r.clear()
			a.s.departed(a.req.Key, name)
		}
		a.b.mu.Unlock()
		if err := alive(a.ctx); err != nil {
			return driver.Lease{}, err
		}
	}
	return driver.Lease{}, fmt.Errorf("zklock: nodes for key %q are deleted as soon as they are created", a.req.Key)
}

// enter makes the owner's node, which it does not have yet.
//
// Each creation raises the version of the parent's data in the same transaction.
func (a *acquisition) enter() (driver.Lease, error) {
	b := a.b
	b.mu.Lock()
	k := b.keys[a.req.Key]
	busy := k.records > 1
	if _, left := b.tidy[a.req.Key]; left && a.req.Enqueue {
		busy = true // we have been there a moment ago, and so were others
	}
	b.mu.Unlock()
	if busy && !a.req.Enqueue {
		// Outside the gate, so that concurrent calls do not wait for the leader in turn.
		if err := a.s.sync(); err != nil {
			return driver.Lease{}, err
		}
	}
	select {
	case k.gate <- struct{}{}:
	case <-a.ctx.Done():
		return driver.Lease{}, fmt.Errorf("%w: zklock: request abandoned: %w", driver.ErrNotApplied, a.ctx.Err())
	}
	leave := sync.OnceFunc(func() { <-k.gate })
	defer leave()
	if !busy {
		// Most keys are free, and have no parent then.
		if lease, err := a.first(); !errors.Is(err, errState) {
			return lease, err
		}
	}
	if a.req.Enqueue {
		return a.enqueue(busy, leave)
	}
	return a.try()
}

// try makes the owner's node if it holds the key then, and nothing otherwise.
//
// A creation that names the version that came with the list of nodes succeeds only
// if no node has come since, and what the list says of the new one's place is true.
func (a *acquisition) try() (driver.Lease, error) {
	b, s := a.b, a.s
	parent := b.parent(a.req.Key)
	for range maxTries {
		if err := alive(a.ctx); err != nil {
			return driver.Lease{}, fmt.Errorf("%w: %w", driver.ErrNotApplied, err)
		}
		snap, err := s.look(a.req.Key, true)
		if err != nil {
			return driver.Lease{}, err
		}
		list, version := snap.list, snap.version
		if snap.noParent {
			if lease, err := a.first(); !errors.Is(err, errState) {
				return lease, err
			}
			continue
		}
		if err := a.disagrees(list); err != nil {
			return driver.Lease{}, err
		}
		me := contender{mode: a.req.Mode, limit: a.req.Limit, owner: a.req.Owner, session: s.id}
		after := append(slices.Clip(list), me)
		if holders(after) != len(after) {
			held, ok, err := a.refused(list, nil)
			if err != nil {
				return driver.Lease{}, err
			}
			if !ok {
				continue
			}
			return driver.Lease{}, held
		}
		if err := alive(a.ctx); err != nil {
			return driver.Lease{}, fmt.Errorf("%w: %w", driver.ErrNotApplied, err)
		}
		if version == -1 {
			// To the server that means any version. It comes once in 2^32 times.
			if _, err := s.multi(a.req.Key, &zk.SetDataRequest{Path: parent, Version: -1}); err != nil && !refusal(err) {
				return driver.Lease{}, classify(err, parent)
			}
			continue
		}
		var ops []any
		if len(snap.list) == 0 {
			// Left behind by a process that died. The parent may be deleted and made
			// again at any moment, with the same version: if this one is still
			// without children, that makes no difference.
			ops = []any{
				&zk.DeleteRequest{Path: parent, Version: version},
				&zk.CreateRequest{Path: parent, Acl: b.opts.ACL},
				&zk.SetDataRequest{Path: parent, Version: 0},
			}
		} else {
			// As long as a child is there, it is the same parent.
			ops = []any{
				&zk.SetDataRequest{Path: parent, Version: version},
				&zk.CheckVersionRequest{Path: parent + "/" + list[len(list)-1].name, Version: -1},
			}
		}
		err = a.create(ops)
		switch {
		case errors.Is(err, errState):
			continue
		case err != nil:
			return driver.Lease{}, err
		}
		b.mu.Lock()
		defer b.mu.Unlock()
		a.r.alone = len(snap.list) == 0
		return a.granted()
	}
	return driver.Lease{}, fmt.Errorf("%w: zklock: key %q changes too fast", driver.ErrNotApplied, a.req.Key)
}

// enqueue makes the owner's node whatever is there, and finds out its place then.
// That cannot fail for what others do meanwhile, so there is nothing to be up to
// date with. Where we know of all nodes before, the answer to the creation says so,
// and nothing has to be read.
func (a *acquisition) enqueue(busy bool, leave func()) (driver.Lease, error) {
	b, s := a.b, a.s
	parent := b.parent(a.req.Key)
	b.mu.Lock()
	v := s.views[a.req.Key]
	look := v == nil && !busy || v != nil && a.disagrees(v.list) != nil
	b.mu.Unlock()
	if look {
		// A limit that differs is to be refused before anything is written, unless
		// we come again that soon.
		if err := alive(a.ctx); err != nil {
			return driver.Lease{}, fmt.Errorf("%w: %w", driver.ErrNotApplied, err)
		}
		if busy {
			if err := s.sync(); err != nil {
				return driver.Lease{}, err
			}
		}
		snap, err := s.look(a.req.Key, false)
		if err == nil {
			err = a.disagrees(snap.list)
		}
		if err != nil {
			return driver.Lease{}, err
		}
	}
	err := errState
	for try := 0; errors.Is(err, errState); try++ {
		if try == maxTries {
			return driver.Lease{}, fmt.Errorf("%w: zklock: key %q changes too fast", driver.ErrNotApplied, a.req.Key)
		}
		err = a.create([]any{&zk.SetDataRequest{Path: parent, Version: -1}})
		if errors.Is(err, errState) {
			lease, err := a.first()
			if !errors.Is(err, errState) {
				return lease, err
			}
		}
	}
	if err != nil {
		return driver.Lease{}, err
	}
	b.mu.Lock()
	if a.stat.NumChildren == 0 {
		defer b.mu.Unlock()
		a.r.alone = true
		return a.granted()
	}
	list, name := a.list, a.r.name
	b.mu.Unlock()
	if list == nil {
		// A server that has answered a write of ours knows all that came before.
		snap, err := s.look(a.req.Key, false)
		if err != nil {
			return driver.Lease{}, err
		}
		list = snap.list
		b.mu.Lock()
		a.r.alone = len(snap.list) == 1
		b.mu.Unlock()
	}
	leave()
	i := find(list, name)
	if i < 0 {
		return driver.Lease{}, errGone
	}
	disagreement := a.disagrees(list[:i])
	if disagreement == nil {
		return a.look(list)
	}
	return a.reject(name, disagreement)
}

// reject removes the owner's ticket and fails the call with cause.
func (a *acquisition) reject(name string, cause error) (driver.Lease, error) {
	b, s := a.b, a.s
	path := b.path(a.req.Key, name)
	b.mu.Lock()
	a.r.leaving = true
	b.mu.Unlock()
	if err := b.remove(s, a.req.Key, path, false); err != nil && !errors.Is(err, zk.ErrNoNode) {
		b.mu.Lock()
		defer b.mu.Unlock()
		a.r.leaving = false
		return driver.Lease{}, fmt.Errorf("zklock: %w: %w", errNoReply, err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	a.r.clear()
	return driver.Lease{}, cause
}

// disagrees says whether the key is in use with another limit: that of the first
// node. Those behind it that have another one are about to leave. A node of an
// unknown format is an error too.
func (a *acquisition) disagrees(list []contender) error {
	if err := a.checkFormat(list); err != nil {
		return err
	}
	if len(list) > 0 && list[0].limit != a.req.Limit {
		return &driver.LimitError{Key: a.req.Key, Want: a.req.Limit, Have: list[0].limit}
	}
	return nil
}

// checkFormat returns an error if a node has an unknown format.
func (a *acquisition) checkFormat(list []contender) error {
	for i := range list {
		if list[i].unknown {
			return unknownFormat(a.b.path(a.req.Key, list[i].name))
		}
	}
	return nil
}

// first makes the owner's node together with its parent, which is to be missing.
func (a *acquisition) first() (driver.Lease, error) {
	b := a.b
	parent := b.parent(a.req.Key)
	ops := []any{
		&zk.CreateRequest{Path: parent, Acl: b.opts.ACL},
		&zk.SetDataRequest{Path: parent, Version: 0},
	}
	err := a.create(ops)
	if errors.Is(err, errNoRoot) {
		if err = a.s.createPath(a.ctx, b.root); err == nil {
			err = a.create(ops)
		}
	}
	if err != nil {
		return driver.Lease{}, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	a.r.alone = true
	return a.granted()
}

var errNoRoot = errors.New("zklock: the root is missing")

// create makes the owner's node in one transaction with other operations, of which
// one sets the parent's data. That tells the number of the transaction, which is
// the token.
func (a *acquisition) create(ops []any) error {
	b, s := a.b, a.s
	if err := alive(a.ctx); err != nil {
		return fmt.Errorf("%w: %w", driver.ErrNotApplied, err)
	}
	parent := b.parent(a.req.Key)
	ops = append(ops, &zk.CreateRequest{
		Path: parent + "/" + namePrefix(a.req.Mode, a.req.Limit, s.id, a.req.Owner), Acl: b.opts.ACL, Flags: zk.FlagEphemeralSequential,
	})
	b.mu.Lock()
	epoch := s.epoch
	b.mu.Unlock()
	began := time.Now()
	res, err := s.multi(a.req.Key, ops...)
	if err != nil {
		failed := slices.IndexFunc(res, func(r zk.MultiResponse) bool { return r.Error != nil })
		_, newParent := ops[0].(*zk.CreateRequest)
		switch {
		case errors.Is(err, zk.ErrNoNode) && newParent && failed == 0:
			return errNoRoot
		case errors.Is(err, zk.ErrNoNode), errors.Is(err, zk.ErrBadVersion), errors.Is(err, zk.ErrNotEmpty), errors.Is(err, zk.ErrNodeExists):
			return errState
		case refusal(err):
			return classify(err, parent)
		}
		b.mu.Lock()
		defer b.mu.Unlock()
		if !s.over {
			a.r.s, a.r.unsure = s, true
		}
		return classify(err, parent)
	}
	var stat *zk.Stat
	for _, r := range res {
		if r.Stat != nil && r.Stat.Mzxid != 0 {
			stat = r.Stat
		}
	}
	path := res[len(res)-1].String
	if stat.Mzxid >= maxToken {
		if err := b.remove(s, a.req.Key, path, false); err != nil {
			return fmt.Errorf("zklock: %w: %w", errNoReply, err)
		}
		return problem(ProblemToken, nil, fmt.Sprintf("transaction %#x", stat.Mzxid))
	}
	s.observeToken(stat.Mzxid)
	b.mu.Lock()
	defer b.mu.Unlock()
	if s.over {
		return fmt.Errorf("zklock: %w", zk.ErrSessionExpired)
	}
	a.made, a.stat = true, stat
	b.serverTime, b.serverSeen = time.UnixMilli(stat.Mtime), began.Add(time.Since(began)/2)
	r := a.r
	r.s, r.name, r.mode, r.limit, r.token, r.unsure = s, path[strings.LastIndexByte(path, '/')+1:], a.req.Mode, a.req.Limit, stat.Mzxid, false
	r.since = time.Now()
	me, _ := parseName(r.name)
	a.list = nil
	if s.created(a.req.Key, me, stat, epoch) {
		a.list = slices.Clone(s.views[a.req.Key].list)
	}
	return nil
}

// granted takes note that the owner holds the key, unless its node or its session
// went since the answer that said so came. The mutex is held.
func (a *acquisition) granted() (driver.Lease, error) {
	if a.r.s != a.s || a.r.name == "" {
		return driver.Lease{}, errGone
	}
	a.r.unwatch()
	a.r.held, a.r.woken = true, false
	return a.s.lease(a.req.Key, a.req.Owner, a.r.mode, a.r.token, a.req.TTL, a.start), nil
}

// createPath creates a persistent node and its missing ancestors. It works
// upwards because the user may have no permissions on existing ancestors, and
// since ZooKeeper 3.8.4 even an existence check needs READ.
func (s *session) createPath(ctx context.Context, path string) error {
	if err := alive(ctx); err != nil {
		return fmt.Errorf("%w: %w", driver.ErrNotApplied, err)
	}
	_, err := s.conn.Create(path, nil, zk.FlagPersistent, s.b.opts.ACL)
	if parent := path[:strings.LastIndexByte(path, '/')]; errors.Is(err, zk.ErrNoNode) && parent != "" {
		if err := s.createPath(ctx, parent); err != nil {
			return err
		}
		_, err = s.conn.Create(path, nil, zk.FlagPersistent, s.b.opts.ACL)
	}
	if errors.Is(err, zk.ErrNodeExists) {
		return nil
	}
	if errors.Is(err, zk.ErrNoAuth) {
		// The server checks permissions first, so the node may exist.
		if _, ok, err := s.stat(path); ok || err != nil {
			return err
		}
	}
	return classify(err, path)
}
