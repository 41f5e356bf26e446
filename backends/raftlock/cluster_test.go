package raftlock

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/engine"
	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
)

func TestMain(m *testing.M) { drivertest.Main(m) }

// memDisk is a data directory in memory whose writes can fail or stall.
type memDisk struct {
	*raft.InmemStore
	identity    storage.Identity
	snapshot    atomic.Pointer[memSnapshot]
	beforeWrite atomic.Pointer[func() error]
	syncDelay   atomic.Int64
}

func newMemDisk() *memDisk {
	d := &memDisk{InmemStore: raft.NewInmemStore(), identity: storage.Identity{Node: storage.NewID()}}
	d.repair()
	return d
}

func (d *memDisk) onWrite(hook func() error) { d.beforeWrite.Store(&hook) }

func (d *memDisk) repair() { d.onWrite(func() error { return nil }) }

func (d *memDisk) stall() (resume func()) {
	resumed := make(chan struct{})
	d.onWrite(func() error {
		<-resumed
		return nil
	})
	return sync.OnceFunc(func() { close(resumed) })
}

// sync takes as long as raft-wal: it syncs once for entries, and twice for a term or a vote.
func (d *memDisk) sync(times int64) { time.Sleep(time.Duration(times * d.syncDelay.Load())) }

func (d *memDisk) Set(key, value []byte) error {
	d.sync(2)
	return d.InmemStore.Set(key, value)
}

func (d *memDisk) StoreLogs(entries []*raft.Log) error {
	d.sync(1)
	if err := (*d.beforeWrite.Load())(); err != nil {
		return err
	}
	if last, _ := d.LastIndex(); last != 0 && entries[0].Index != last+1 {
		return fmt.Errorf("entry %d cannot follow entry %d", entries[0].Index, last) // as in raft-wal
	}
	return d.InmemStore.StoreLogs(entries)
}

func (d *memDisk) SetUint64(key []byte, value uint64) error {
	d.sync(2)
	if err := (*d.beforeWrite.Load())(); err != nil {
		return err
	}
	return d.InmemStore.SetUint64(key, value)
}

// memSnapshot is visible only once complete, unlike those of raft.InmemSnapshotStore.
type memSnapshot struct {
	bytes.Buffer
	meta raft.SnapshotMeta
	disk *memDisk
}

func (s *memSnapshot) ID() string    { return s.meta.ID }
func (s *memSnapshot) Cancel() error { return nil }

func (s *memSnapshot) Close() error {
	s.meta.Size = int64(s.Len())
	for {
		old := s.disk.snapshot.Load()
		if old != nil && old.meta.Index > s.meta.Index || s.disk.snapshot.CompareAndSwap(old, s) {
			return nil
		}
	}
}

func (d *memDisk) Create(
	version raft.SnapshotVersion, index, term uint64, conf raft.Configuration, confIndex uint64, _ raft.Transport,
) (raft.SnapshotSink, error) {
	return &memSnapshot{disk: d, meta: raft.SnapshotMeta{
		Version: version, ID: fmt.Sprint(index), Index: index, Term: term, Configuration: conf, ConfigurationIndex: confIndex,
	}}, nil
}

func (d *memDisk) List() ([]*raft.SnapshotMeta, error) {
	if s := d.snapshot.Load(); s != nil {
		return []*raft.SnapshotMeta{&s.meta}, nil
	}
	return nil, nil
}

func (d *memDisk) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s := d.snapshot.Load()
	if s.ID() != id {
		return nil, nil, errors.New("the snapshot has been replaced")
	}
	return &s.meta, io.NopCloser(bytes.NewReader(s.Bytes())), nil
}

func (d *memDisk) store() *storage.Store {
	return &storage.Store{Identity: d.identity, Log: d, Snapshots: d, SaveIdentity: func(id storage.Identity) error {
		d.identity = id
		return nil
	}}
}

// testCluster runs real nodes on a memNetwork and memDisks.
type testCluster struct {
	*memNetwork
	tb        testing.TB
	size      int
	configure []func(*Config)
	policy    engine.Compaction
	disks     [5]*memDisk
	nodes     [5]atomic.Pointer[Node]
	movedTo   [5]string // replaces addrOf
}

func addrOf(i int) string { return fmt.Sprint("127.0.0.1:", i+1) }

// newCluster returns a cluster whose nodes have not been started.
func newCluster(tb testing.TB, size int, configure ...func(*Config)) *testCluster {
	c := &testCluster{
		memNetwork: newMemNetwork(), tb: tb, size: size, configure: configure,
		policy: engine.Compaction{Threshold: 50 * engine.EntryOverhead, TrailingEntries: 16},
	}
	for i := range c.disks {
		c.disks[i] = newMemDisk()
	}
	tb.Cleanup(func() {
		c.heal()
		c.killAll()
	})
	return c
}

func (c *testCluster) startAll() *testCluster {
	c.tb.Helper()
	for i := range c.size {
		c.start(i)
	}
	c.waitAllReady()
	return c
}

func (c *testCluster) waitAllReady() {
	c.tb.Helper()
	for i := range c.size {
		waitReady(c.tb, c.node(i))
	}
}

// inBubble runs a parallel test in fake time.
func inBubble(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // lets slow routes drain
		test(t)
	})
}

// withCluster runs a test on three ready nodes in fake time.
func withCluster(t *testing.T, test func(*testing.T, *testCluster), configure ...func(*Config)) {
	inBubble(t, func(t *testing.T) { test(t, newCluster(t, 3, configure...).startAll()) })
}

func (c *testCluster) tryStart(i int, configure ...func(*Config)) (*Node, error) {
	return c.tryStartOn(i, c.disks[i].store(), configure...)
}

func (c *testCluster) tryStartOn(i int, store *storage.Store, configure ...func(*Config)) (*Node, error) {
	cfg := Config{
		Dir: "memory", Name: fmt.Sprint("n", i), Listener: c.listen(cmp.Or(c.movedTo[i], addrOf(i))),
		Dial: func(ctx context.Context, to string) (net.Conn, error) { return c.dial(ctx, addrOf(i), to) },
	}
	for peer := range c.size {
		cfg.Peers = append(cfg.Peers, addrOf(peer))
	}
	for _, change := range append(c.configure, configure...) {
		change(&cfg)
	}
	if err := cfg.prepare(); err != nil {
		return nil, err
	}
	n, err := startOn(cfg, store, c.policy)
	if err == nil {
		c.nodes[i].Store(n)
	}
	return n, err
}

func (c *testCluster) start(i int, configure ...func(*Config)) *Node {
	c.tb.Helper()
	n, err := c.tryStart(i, configure...)
	must(c.tb, err)
	return n
}

func (c *testCluster) node(i int) *Node { return c.nodes[i].Load() }

// kill stops a node without a leadership transfer.
func (c *testCluster) kill(i int) {
	if n := c.node(i); n != nil {
		n.halt(errStopped)
		<-n.Done()
	}
}

func (c *testCluster) killAll() {
	var kills sync.WaitGroup
	for i := range c.nodes {
		kills.Go(func() { c.kill(i) })
	}
	kills.Wait()
}

// failover kills the leader, waits for another, and restarts the first.
func (c *testCluster) failover() {
	c.tb.Helper()
	leader, follower, _ := c.roles()
	c.kill(leader)
	waitReady(c.tb, c.node(follower))
	waitReady(c.tb, c.start(leader))
}

func (c *testCluster) isolate(i int) {
	for other := range c.nodes {
		c.block(addrOf(i), addrOf(other))
		c.block(addrOf(other), addrOf(i))
	}
}

// roles waits for a leader among the first three nodes.
func (c *testCluster) roles() (leader, follower, other int) {
	c.tb.Helper()
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		for i := range 3 {
			if c.node(i).Stats().Leader {
				return i, (i + 1) % 3, (i + 2) % 3
			}
		}
	}
	c.tb.Fatal("no leader")
	return 0, 0, 0
}

func (c *testCluster) backend(i int) *Backend { return backendOn(c.tb, c.node(i)) }

func backendOn(tb testing.TB, n *Node) *Backend {
	b, err := New(n, nil)
	must(tb, err)
	return b
}

func waitReady(tb testing.TB, n *Node) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), time.Minute)
	defer cancel()
	must(tb, n.WaitReady(ctx))
}

func must(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

// wantError checks that err matches target, unless that is nil, and contains text.
func wantError(tb testing.TB, err, target error, text string) {
	tb.Helper()
	if err == nil || target != nil && !errors.Is(err, target) || !strings.Contains(err.Error(), text) {
		tb.Fatalf("got error %v, want %v with the text %q", err, target, text)
	}
}

func request(key, owner string) driver.Request {
	return driver.Request{Key: key, Owner: owner, TTL: time.Hour, Limit: 1}
}

func tryAcquire(b *Backend, key, owner string) error {
	_, err := b.Acquire(context.Background(), request(key, owner))
	return err
}

// grant acquires a free key, however long an election takes.
func grant(tb testing.TB, b *Backend, key, owner string) driver.Lease {
	tb.Helper()
	lease, err := b.Acquire(tb.Context(), request(key, owner))
	for try := 0; try < 10 && errors.Is(err, ErrNoLeader); try++ {
		lease, err = b.Acquire(tb.Context(), request(key, owner))
	}
	must(tb, err)
	return lease
}

func extend(b *Backend, lease driver.Lease) error {
	batch := []driver.Renewal{{Lease: lease}}
	b.Extend(context.Background(), batch)
	return batch[0].Err
}
