package raftlock

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
)

func TestValidate(t *testing.T) {
	for want, cfg := range map[string]Config{
		"Name must":              {Name: "a\x1b[2J"},
		"Listen is required":     {Peers: []string{"a.example:1"}},
		"must be host:port":      {Listen: "localhost"},
		"not a loopback address": {Listen: "a.example:1"},
		"configure peer TLS":     {Listen: ":1", Advertise: "a.example:1"},
		"Advertise is required":  {Listen: "[::]:1", InsecurePeers: true},
		"peers can dial":         {Listen: "localhost:1", Advertise: "0.0.0.0:1"},
		"twice":                  {Peers: []string{"a.example:1", "a.example:1"}},
		"AwaitAdd":               {Peers: []string{"a.example:1"}, AwaitAdd: true},
		"certificate and CAs":    {TLS: &PeerTLS{}},
		"MaxTTL":                 {MaxTTL: -1},
		"MaxLocks":               {MaxLocks: -1},
		"MaxWaiters":             {MaxWaiters: -1},
		"HeartbeatTimeout":       {HeartbeatTimeout: time.Millisecond},
		"Restore":                {Restore: &Backup{GrantDelay: -1}},
	} {
		wantError(t, cfg.Validate(), driver.ErrInvalid, want)
		wantError(t, cfg.Validate(), driver.ErrInvalid, "Dir is required")
	}
	must(t, (&Config{Dir: "d", Listen: "a.example:1", InsecurePeers: true}).Validate())
	_, err := NewLockManager(nil, nil, nil)
	wantError(t, err, driver.ErrInvalid, "node is nil")
}

func TestLimits(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		_, follower, _ := c.roles()
		b := c.backend(follower)
		lease := grant(t, b, "k", "a")
		wait := func(owner string, ttl time.Duration) error {
			_, err := b.Acquire(t.Context(), driver.Request{Key: "k", Owner: owner, TTL: ttl, Limit: 1, Enqueue: true})
			return err
		}
		wantError(t, wait("b", 24*time.Hour), driver.ErrHeld, "")
		wantError(t, wait("c", time.Hour), ErrCapacity, "1 waiters")
		wantError(t, wait("c", 24*time.Hour+1), driver.ErrInvalid, "maximum TTL is 24h")
		wantError(t, wait(strings.Repeat("o", 5<<20), time.Hour), driver.ErrInvalid, "at most 1024")
		wantError(t, tryAcquire(b, "other", "a"), driver.ErrNotApplied, "1 locks")
		wantFinding(t, b, "capacity", driver.SeverityWarning)

		batch := []driver.Renewal{{}, {Lease: lease}, {Lease: lease}}
		batch[2].Lease.TTL = 25 * time.Hour
		b.Extend(t.Context(), batch)
		wantError(t, batch[0].Err, driver.ErrInvalid, "TTL")
		must(t, batch[1].Err)
		wantError(t, batch[2].Err, driver.ErrInvalid, "maximum TTL")
	}, func(cfg *Config) { cfg.MaxLocks, cfg.MaxWaiters = 1, 1 })
}

func TestLargestRequests(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		b := newCluster(t, 1).startAll().backend(0)
		reqs := make([]driver.Request, 1025)
		for i := range reqs {
			reqs[i] = request(fmt.Sprintf("%512d", i), strings.Repeat("o", 1024))
			reqs[i].Manager, reqs[i].Party = reqs[i].Owner, reqs[i].Owner[:64]
		}
		_, err := b.AcquireAll(t.Context(), reqs)
		wantError(t, err, driver.ErrInvalid, "1025 keys")
		leases, err := b.AcquireAll(t.Context(), reqs[1:])
		must(t, err)
		var batch []driver.Renewal
		for i := range 3000 {
			batch = append(batch, driver.Renewal{Lease: leases[i%len(leases)], Err: driver.ErrLost})
		}
		b.Extend(t.Context(), batch)
		for _, r := range batch {
			must(t, r.Err)
		}
		if keys, err := b.List(t.Context(), "", "", 5000); err != nil || len(keys) != 1024 {
			t.Errorf("listed %d keys, %v", len(keys), err)
		}
	})
}
