package allstores_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// TestAddressesOfDifferentClusters lists servers that have nothing to do with each other.
func TestAddressesOfDifferentClusters(t *testing.T) {
	t.Parallel()
	for scheme, start := range map[string]func(*testing.T) string{
		"etcd":   func(t *testing.T) string { return servers.StartEtcd(t, nil).Addr() },
		"consul": func(t *testing.T) string { return servers.StartConsul(t, nil).Addr() },
		"zk":     func(t *testing.T) string { return servers.StartZooKeeper(t, nil)[0].Addr() },
	} {
		t.Run(scheme, func(t *testing.T) {
			t.Parallel()
			r, user := rig.Fixture{T: t}, map[string]string{"zk": "app:secret@"}[scheme]
			open := func(addrs ...string) *dlm.Manager {
				m, err := dlmurl.Open(r.Ctx(), scheme+"://"+user+strings.Join(addrs, ","), nil)
				r.Must(err)
				t.Cleanup(func() { _ = m.Close(r.Ctx()) })
				return m
			}
			a, b, down := start(t), start(t), servers.FreeAddr(t)
			alias := servers.StartProxy(t, b)
			repaired := open(a, alias.Addr())
			for i, m := range []*dlm.Manager{open(a, b), open(b, a), open(down, a, b), repaired} {
				_, err := m.TryLock(r.Ctx(), "k", time.Minute)
				if !errors.As(err, new(*dlm.RefusedError)) || !strings.Contains(err.Error(), "do not share their data") {
					t.Fatalf("TryLock of manager %d = %v, want a refusal of the addresses", i, err)
				}
			}
			findings, err := open(a, b).Check(r.Ctx())
			r.Must(err)
			if !slices.ContainsFunc(findings, func(f dlm.Finding) bool {
				return f.Severity == dlm.SeverityCritical && strings.Contains(f.Detail, "do not share their data")
			}) {
				t.Errorf("Check found %+v", findings)
			}

			// Two addresses of one server are fine, and so is one that is down.
			alias.Redirect(a)
			alias.Reset()
			r.Until("the same manager works", func() bool {
				l, err := repaired.TryLock(r.Ctx(), "other", time.Minute)
				return err == nil && l.Release(r.Ctx()) == nil
			})
			l := r.Acquire(open(a, alias.Addr()), "k", time.Minute)
			if _, err := open(down, alias.Addr(), a).TryLock(r.Ctx(), l.Key, time.Minute); !errors.Is(err, dlm.ErrHeld) {
				t.Errorf("TryLock of a held key = %v", err)
			}
		})
	}
}

// The comparison must not take the servers of one ensemble for strangers, also if only its users may read.
func TestServersOfOneEnsemble(t *testing.T) {
	t.Parallel()
	r, nodes := rig.Fixture{T: t}, servers.StartZooKeeper(t, &servers.ZooKeeperConfig{Nodes: 2})
	for range 5 {
		m, err := dlmurl.Open(r.Ctx(), "zk://app:secret@"+nodes[0].Addr()+","+nodes[1].Addr(), nil)
		r.Must(err)
		r.Release(r.Acquire(m, "k", time.Minute))
		r.Must(m.Close(r.Ctx()))
	}
}
