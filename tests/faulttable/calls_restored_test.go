package faulttable

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm"
)

// The columns of a restored store. Its state begins with the backup, and ends with the restore.
var restoredCells = []column{
	{"RunningProcess", (*cell).runningProcess},
	{"IdleProcess", (*cell).idleProcess},
	{"NewProcess", (*cell).newProcess},
	{"LockInBackup", (*cell).lockInBackup},
	{"LockAfterBackup", (*cell).lockAfterBackup},
	{"ReleaseAfterBackup", (*cell).releaseAfterBackup},
	{"WaiterAfterBackup", (*cell).waiterAfterBackup},
}

// take waits for a key, through the failures of a store that is starting.
func (c *cell) take(m *dlm.Manager, key string, ttl time.Duration) (l *dlm.Lock) {
	c.t.Helper()
	until(c.t, "taking "+key, func(ctx context.Context) (err error) {
		l, err = m.AcquireLock(ctx, key, ttl)
		return err
	})
	return l
}

// cycle takes and releases a key a few times, and returns the last token.
func (c *cell) cycle(m *dlm.Manager, key string) (token int64) {
	c.t.Helper()
	for range 3 {
		l := c.take(m, key, c.ttl())
		if l.Token <= token {
			c.t.Errorf("token %d follows %d", l.Token, token)
		}
		token = l.Token
		c.release(l)
	}
	return token
}

// cycleElsewhere is cycle in a process that then exits.
func (c *cell) cycleElsewhere(key string) int64 {
	c.t.Helper()
	m := openManager(c.t, c.open, nil)
	defer closeManager(c.t, m)
	return c.cycle(m, key)
}

// follows asserts that a token is above one that the restore has erased, if the store promises that.
func (c *cell) follows(l *dlm.Lock, erased int64) {
	c.t.Helper()
	if c.tokensRepeat == "" && l.Token <= erased {
		c.t.Errorf("token %d follows %d, which was issued after the backup", l.Token, erased)
	}
}

// worksAfterRestore asserts that m gets a key, and that the witness gets it only afterwards.
func (c *cell) worksAfterRestore(m *dlm.Manager, key string, erased int64) {
	c.t.Helper()
	l := c.take(m, key, c.ttl())
	c.follows(l, erased)
	c.excludes(l, c.witnessManager)
	c.release(l)
	next := c.take(c.witnessManager, key, c.ttl())
	c.notBefore(l, next.Token)
	c.release(next)
}

// excludes asserts that another manager finds a lock held.
func (c *cell) excludes(l *dlm.Lock, other *dlm.Manager) {
	c.t.Helper()
	until(c.t, "the refusal of "+l.Key, func(ctx context.Context) error {
		second, err := other.TryLock(ctx, l.Key, c.ttl())
		if err == nil {
			c.t.Errorf("%s has the holders %d and %d; the first has ended with: %v", l.Key, l.Token, second.Token, l.Err())
			c.release(second)
		}
		if errors.Is(err, dlm.ErrHeld) {
			return nil
		}
		return err
	})
}

func (c *cell) runningProcess() {
	m, key := openManager(c.t, c.open, nil), c.newKey()
	c.cycle(m, key)
	c.awaitBegin()
	erased, warned := c.cycle(m, key), warnings.count(c.warning)
	c.awaitEnd()
	c.worksAfterRestore(m, key, erased)
	if c.warning != "" {
		until(c.t, "the warning", func(context.Context) error {
			if warnings.count(c.warning) == warned {
				return errors.New("nothing was logged about " + c.warning)
			}
			return nil
		})
	}
}

// idleProcess has seen nothing that the backup lacks.
func (c *cell) idleProcess() {
	m, key := openManager(c.t, c.open, nil), c.newKey()
	c.cycle(m, key)
	c.awaitBegin()
	erased := c.cycleElsewhere(key)
	c.awaitEnd()
	c.worksAfterRestore(m, key, erased)
}

func (c *cell) newProcess() {
	key := c.newKey()
	c.cycleElsewhere(key)
	c.awaitBegin()
	erased := c.cycleElsewhere(key)
	c.awaitEnd()
	c.worksAfterRestore(openManager(c.t, c.open, nil), key, erased)
}

// lockInBackup asserts that a lock is either renewed and still excludes others, or reported as lost.
func (c *cell) lockInBackup() {
	m := c.connect(nil)
	l := c.lock(m, c.ttl())
	c.awaitBegin()
	c.awaitEnd()
	until(c.t, "renewing or losing the lock", func(ctx context.Context) error {
		if err := l.Extend(ctx, c.ttl()); !errors.Is(err, dlm.ErrLost) {
			return err
		}
		return nil
	})
	if l.Err() == nil {
		c.excludes(l, c.witnessManager)
	}
	c.release(l)
	c.worksAgain(m)
}

// lockAfterBackup has a holder whose lock the store has forgotten.
func (c *cell) lockAfterBackup() {
	m := c.connect(nil)
	c.awaitBegin()
	l := c.lock(m, c.ttl())
	c.awaitEnd()
	next := c.take(c.witnessManager, l.Key, c.ttl())
	if c.pausesAfterRestore && l.Err() == nil {
		c.t.Errorf("%s has the holders %d and %d", l.Key, l.Token, next.Token)
	}
	c.follows(next, l.Token)
	receive(c.t, "the loss is signalled", l.Done())
	c.release(l)
	c.excludes(next, m) // the old holder's release has not freed the key
	c.release(next)
}

// releaseAfterBackup has a lock that comes back without a holder. It must expire, although
// its process goes on holding another. On a store with sessions it must end with the process.
func (c *cell) releaseAfterBackup() {
	m := c.connect(nil)
	l, other := c.lock(m, c.ttl()), c.lock(m, c.ttl())
	c.awaitBegin()
	c.release(l)
	c.awaitEnd()
	if c.hasSessions {
		c.release(other)
		closeManager(c.t, m)
		m = openManager(c.t, c.open, nil)
	}
	c.worksAfterRestore(m, l.Key, l.Token)
	c.release(other)
}

// waiterAfterBackup has a waiter whose ticket the store has forgotten.
func (c *cell) waiterAfterBackup() {
	cfg, failures := c.observed()
	m, first := c.connect(cfg), c.lock(c.witnessManager, c.ttl())
	c.awaitBegin()
	ctx, cancel := context.WithCancel(c.ctx)
	var l *dlm.Lock
	var err error
	returned := make(chan struct{})
	defer func() {
		cancel()
		<-returned
	}()
	go func() {
		defer close(returned)
		l, err = m.AcquireLock(ctx, first.Key, c.ttl())
	}()
	receive(c.t, "the wait begins", failures.queued)
	c.awaitEnd()
	c.release(first)
	receive(c.t, "the waiter gets the lock", returned)
	if err != nil {
		c.t.Fatalf("the wait ended: %v", err)
	}
	c.notBefore(first, l.Token) // the backup has the first token
	c.release(l)
}
