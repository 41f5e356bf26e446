package allstores_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	_ "github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// offset is above the tokens of every store.
const offset = 4_000_000_000_000_000

func (s store) withOffset(value any) store {
	separator := "?"
	if strings.Contains(s.URL, "?") {
		separator = "&"
	}
	return store{rig.Store{URL: fmt.Sprint(s.URL, separator, "token_offset=", value)}}
}

// tokenOffset compares what a manager with an offset sees with what one without sees.
func (s store) tokenOffset(t *testing.T) {
	o := offsetScene{plain: s.open(t, nil), shifted: s.withOffset(offset).open(t, nil)}
	t.Run("HolderAndInspection", o.holderAndInspection)
	t.Run("HandOver", o.handOver)
	t.Run("ForcedRelease", o.forcedRelease)
	t.Run("SeveralKeys", o.severalKeys)
	t.Run("Election", o.election)
	if !o.plain.Properties().SessionLeases {
		t.Run("Handle", o.handle)
	}
	if o.plain.Properties().Downgrade {
		t.Run("Downgrade", o.downgrade)
	}
	t.Run("Overflow", s.offsetOverflow)
	t.Run("BadValues", s.badOffsets)
}

type offsetScene struct{ plain, shifted *dlm.Manager }

// wantHolder requires one holder, whose token differs by the offset between the managers.
func (o offsetScene) wantHolder(t *testing.T, key string, token int64) {
	t.Helper()
	for m, want := range map[*dlm.Manager]int64{o.shifted: token, o.plain: token - offset} {
		info, err := m.GetLock(t.Context(), key)
		check(t, err)
		list, err := m.ListLocks(t.Context(), key, "", 0)
		check(t, err)
		if len(list) != 1 {
			t.Fatalf("ListLocks returned %+v, want one key", list)
		}
		for _, holders := range [][]dlm.HolderInfo{info.Holders, list[0].Holders} {
			if len(holders) != 1 || holders[0].Token != want {
				t.Fatalf("the holders of %s are %+v, want one with the token %d", key, holders, want)
			}
		}
	}
}

func (o offsetScene) holderAndInspection(t *testing.T) {
	lock := mustLock(t, o.shifted, t.Name())
	o.wantHolder(t, lock.Key, lock.Token)
	if _, err := o.plain.TryLock(t.Context(), lock.Key, ttl); !errors.Is(err, dlm.ErrHeld) {
		t.Errorf("TryLock without the offset: %v, want ErrHeld", err)
	}
	check(t, lock.Extend(t.Context(), ttl))
	check(t, lock.Release(t.Context()))
}

func (o offsetScene) handOver(t *testing.T) {
	first := mustLock(t, o.plain, t.Name())
	var next *dlm.Lock
	granted := make(chan error, 1)
	go func() {
		var err error
		next, err = o.shifted.AcquireLock(t.Context(), first.Key, ttl)
		granted <- err
	}()
	servers.Until(t, "the waiter is queued", func() bool {
		info, err := o.plain.GetLock(t.Context(), first.Key)
		return err == nil && len(info.Waiters) == 1
	})
	check(t, first.Release(t.Context()))
	check(t, <-granted)
	if next.Token <= first.Token+offset {
		t.Errorf("the token after %d is %d, want more than the sum with %d", first.Token, next.Token, offset)
	}
	o.wantHolder(t, next.Key, next.Token)
	check(t, next.Release(t.Context()))
}

func (o offsetScene) forcedRelease(t *testing.T) {
	lock := mustLock(t, o.shifted, t.Name())
	for _, foreign := range []int64{offset, lock.Token - offset} {
		if removed, err := o.shifted.ForceRelease(t.Context(), lock.Key, foreign); err != nil || len(removed) > 0 {
			t.Fatalf("ForceRelease of the token %d: %+v, %v; want nothing removed", foreign, removed, err)
		}
	}
	removed, err := o.shifted.ForceRelease(t.Context(), lock.Key, lock.Token)
	if err != nil || len(removed) != 1 || removed[0].Token != lock.Token {
		t.Fatalf("ForceRelease of the token %d: %+v, %v", lock.Token, removed, err)
	}
	servers.Until(t, "the holder learns of the loss", func() bool { return lock.Extend(t.Context(), ttl) != nil })
	if loss, ok := errors.AsType[*dlm.LostError](lock.Err()); !ok || loss.Token != lock.Token || loss.Reason == driver.ReasonExpired {
		t.Errorf("the lock ended with %v, want a loss of the token %d that the store reported", lock.Err(), lock.Token)
	}
}

func (o offsetScene) severalKeys(t *testing.T) {
	locks, err := dlm.AcquireMulti(t.Context(), o.shifted, []string{t.Name() + "/a", t.Name() + "/b"}, ttl)
	check(t, err)
	for _, key := range locks.Keys() {
		o.wantHolder(t, key, locks.Token(key))
	}
	check(t, locks.Release(t.Context()))
}

func (o offsetScene) election(t *testing.T) {
	election, err := dlm.NewLeaderElection(o.shifted, t.Name(), "node", nil)
	check(t, err)
	terms := make(chan int64, 1)
	check(t, election.Start(t.Context(), &dlm.ElectionCallbacks{OnElected: func(_ context.Context, term int64) { terms <- term }}))
	term := <-terms
	o.wantHolder(t, t.Name(), term)
	if leader, err := election.Leader(t.Context()); err != nil || leader.Term != term {
		t.Errorf("Leader: %+v, %v; want the term %d", leader, err, term)
	}
}

func (o offsetScene) handle(t *testing.T) {
	handle, err := o.shifted.Detach(t.Context(), mustLock(t, o.shifted, t.Name()))
	check(t, err)
	if err := o.plain.ReleaseHandle(t.Context(), handle); !errors.Is(err, dlm.ErrLost) {
		t.Errorf("ReleaseHandle without the offset: %v, want ErrLost", err)
	}
	o.wantHolder(t, handle.Key, handle.Token)
	check(t, o.shifted.ExtendHandle(t.Context(), handle, ttl))
	check(t, o.shifted.ReleaseHandle(t.Context(), handle))
}

func (o offsetScene) downgrade(t *testing.T) {
	writer := mustLock(t, o.shifted, t.Name())
	reader, err := o.shifted.DowngradeLock(t.Context(), writer)
	check(t, err)
	o.wantHolder(t, writer.Key, reader.Token)
	check(t, reader.Release(t.Context()))
}

// offsetOverflow uses the largest offset, which is too large for tokens from a clock.
func (s store) offsetOverflow(t *testing.T) {
	const largest, limit = 9_000_000_000_000_000, 1 << 53
	plain := s.open(t, nil)
	probe := mustLock(t, plain, t.Name()+"/probe")
	lock, err := s.withOffset(largest).open(t, nil).TryLock(t.Context(), t.Name(), ttl)
	if probe.Token+largest < limit {
		if err != nil || lock.Token <= largest || lock.Token >= limit {
			t.Fatalf("TryLock: %+v, %v", lock, err)
		}
		return
	}
	if !errors.Is(err, dlm.ErrInvalid) || !strings.Contains(err.Error(), "token_offset") {
		t.Fatalf("TryLock: %v, want ErrInvalid that names token_offset", err)
	}
	mustLock(t, plain, t.Name())
}

func (s store) badOffsets(t *testing.T) {
	for _, value := range []string{"", "-1", "1.5", "2e15", "0x10", "many", "9000000000000001", "99999999999999999999", "1&token_offset=2"} {
		_, err := dlmurl.Parse(s.withOffset(value).URL, nil)
		if !errors.Is(err, dlm.ErrInvalid) || !strings.Contains(err.Error(), "token_offset") {
			t.Errorf("token_offset=%s: %v, want ErrInvalid that names the parameter", value, err)
		}
	}
}

func TestTokenOffsetThroughDaemon(t *testing.T) {
	t.Run("in the client's URL", func(t *testing.T) {
		t.Parallel()
		s := store{rig.Store{URL: "dlm://" + servers.StartDLMCluster(t, 1, servers.DLMConfig{})[0].Addr()}}
		s.tokenOffset(t)
		s.withOffset(offset).wantOffsetInHistory(t)
	})
	t.Run("in the URL of the daemon's store", func(t *testing.T) {
		t.Parallel()
		file := store{rig.Store{URL: "sqlite://" + filepath.Join(t.TempDir(), "locks.db")}}
		daemon := store{rig.Store{URL: "dlm://" + servers.StartDLMOver(t, file.withOffset(offset).URL).Addr()}}
		o := offsetScene{plain: file.open(t, nil), shifted: daemon.open(t, nil)}
		t.Run("HolderAndInspection", o.holderAndInspection)
		t.Run("HandOver", o.handOver)
		t.Run("ForcedRelease", o.forcedRelease)
		t.Run("SeveralKeys", o.severalKeys)
		t.Run("Downgrade", o.downgrade)
		daemon.wantOffsetInHistory(t)
	})
}

// wantOffsetInHistory requires that a hold and the report of its exit status have the lock's token.
func (s store) wantOffsetInHistory(t *testing.T) {
	backend, err := dlmurl.OpenBackend(t.Context(), s.URL)
	check(t, err)
	defer backend.Close()
	daemon, _ := driver.As[interface {
		history.Reader
		ReportHold(context.Context, history.Hold) error
	}](backend)
	lease, err := backend.Acquire(t.Context(), driver.Request{Key: "recorded", Owner: "job/1", TTL: time.Minute, Limit: 1})
	check(t, err)
	check(t, daemon.ReportHold(t.Context(), history.Hold{Key: lease.Key, Owner: lease.Owner, Token: lease.Token, ExitStatus: new(3)}))
	check(t, backend.Release(t.Context(), lease))
	var page history.Page
	servers.Until(t, "the history has the exit status", func() bool {
		page, err = daemon.History(t.Context(), history.Query{Key: lease.Key})
		return err == nil && len(page.Holds) > 0 && page.Holds[0].ExitStatus != nil
	})
	if len(page.Holds) != 1 || page.Holds[0].Token != lease.Token || lease.Token <= offset {
		t.Errorf("the history is %+v, want one hold with the token %d, above %d", page.Holds, lease.Token, offset)
	}
}
