package history_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/history"
)

// provesFree reports whether a recorder claims that nothing matched a query.
func (r *rig) provesFree(rec *recorder, q history.Query) bool {
	r.Helper()
	page, err := rec.History(r.Context(), q)
	r.check(err)
	return page.Complete && len(page.Holds) == 0 && len(page.Gaps) == 0
}

// The recorder of one store runs all the time. That of another starts later.
func TestRecorderOfAnotherStoreProvesNothing(t *testing.T) {
	for name, opts := range map[string]*history.Options{
		"program": nil, "service": {Service: true}, "cluster": {Name: "other", Complete: true},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(r *rig) {
				first := r.recorder(node)
				time.Sleep(time.Minute)
				unrecorded := history.Query{Key: "k", Since: time.Now(), Until: time.Now()}
				time.Sleep(time.Minute)
				if r.provesFree(r.recorder(opts), unrecorded) {
					r.Error("the second store's history says that the key was free before it recorded anything")
				}
				if !r.provesFree(first, unrecorded) {
					r.Error("the first store's history does not say that the key was free")
				}
			})
		})
	}
}

func TestNodesOfOneClusterCoverForEachOther(t *testing.T) {
	inBubble(t, func(r *rig) {
		r.recorder(node)
		time.Sleep(time.Minute)
		q := history.Query{Key: "k", Since: time.Now(), Until: time.Now(), Recorders: []string{node.Name, "late"}}
		time.Sleep(time.Minute)
		if !r.provesFree(r.recorder(&history.Options{Name: "late", Complete: true}), q) {
			r.Error("the history does not say that the key was free")
		}
	})
}

// A new cluster ends the open holds in its journal, but here their cluster still runs.
func TestHoldThatAnotherClusterHasEnded(t *testing.T) {
	inBubble(t, func(r *rig) {
		first := r.recorder(node)
		first.Start(hold("k", 1))
		time.Sleep(time.Minute)
		var log replicatedLog
		other, entry := r.recorder(&history.Options{Name: "other", Complete: true}), log.append()
		other.Begin(entry.pos)
		other.apply(entry)
		time.Sleep(time.Minute)
		r.wantHolds(all, "k 0s-1m0s unknown")
		for _, c := range []struct {
			q    history.Query
			free bool
		}{
			{all, false},
			{key("k"), false},
			{history.Query{Prefixes: []string{"k"}}, false},
			{key("free"), true},
			{history.Query{Prefixes: []string{"free"}}, true},
		} {
			c.q.Since = time.Now().Add(-time.Second)
			if got := r.provesFree(first, c.q); got != c.free {
				r.Errorf("%+v proves that nothing was held: %v, want %v", c.q, got, c.free)
			}
		}
	})
}
