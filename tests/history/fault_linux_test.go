package history_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	_ "github.com/go-dlm/dlm/backends/sqlitelock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/tests/servers"
)

// survive takes locks while the journal fails, and expects their holds once it works again.
func survive(t *testing.T, store, journal string, begin, end func(), wantErr string) {
	r, err := history.Open(journal, nil)
	check(t, err)
	defer r.Close(context.Background())
	m, err := dlmurl.Open(t.Context(), store, &dlm.LockConfig{Observer: r})
	check(t, err)
	defer m.Close(context.Background())
	lock := func(key string) {
		l, err := m.TryLock(t.Context(), key, time.Minute)
		check(t, err)
		check(t, l.Release(t.Context()))
	}
	lock("before")
	check(t, r.Flush(t.Context()))

	begin()
	const locks = 20
	for i := range locks {
		lock(fmt.Sprint(i))
	}
	ctx := t.Context()
	if wantErr == context.DeadlineExceeded.Error() {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, 100*time.Millisecond)
		defer cancel()
	}
	if err := r.Flush(ctx); err == nil || !strings.Contains(err.Error(), wantErr) {
		t.Errorf("Flush: %v, want %q", err, wantErr)
	}
	end()
	for r.Flush(t.Context()) != nil { // the first attempt can meet a dead connection
		if r.Stats().Failures > 100 {
			t.Fatal(r.Stats().Err)
		}
	}
	page, err := r.History(t.Context(), history.Query{})
	check(t, err)
	if len(page.Holds) != locks+1 || slices.ContainsFunc(page.Holds, func(h history.Hold) bool { return h.Outcome != history.Released }) {
		t.Errorf("holds: %+v", page.Holds)
	}
}

// The journal leaves the last of a shared disk to the locks.
func TestFullDisk(t *testing.T) {
	const size = 24 << 20
	dir := t.TempDir()
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprint("mode=0700,size=", size)); err != nil {
		servers.Missing(t, "mounting a tmpfs needs root: "+err.Error())
	}
	t.Cleanup(func() { check(t, syscall.Unmount(dir, 0)) })
	ballast := filepath.Join(dir, "ballast")
	empty := func() { check(t, os.Remove(ballast)) }
	t.Run("almost", func(t *testing.T) {
		fill := func() { check(t, os.WriteFile(ballast, make([]byte, size/2), 0o600)) }
		survive(t, filepath.Join(dir, "locks.db"), filepath.Join(dir, "a.db"), fill, empty, "the disk is almost full")
	})
	t.Run("completely", func(t *testing.T) {
		fill := func() {
			if err := os.WriteFile(ballast, make([]byte, size), 0o600); !errors.Is(err, syscall.ENOSPC) {
				t.Fatal(err)
			}
		}
		survive(t, filepath.Join(t.TempDir(), "locks.db"), filepath.Join(dir, "b.db"), fill, empty, "full")
	})
	t.Run("by the journal", func(t *testing.T) {
		s := &site{T: t, url: "sqlite://" + filepath.Join(dir, "c.db") + "?min_free=12MB"}
		j := s.open("")
		n := 0
		write := func() error {
			batch := &history.Batch{}
			for range 100 {
				n++
				batch.Holds = append(batch.Holds, released(fmt.Sprintf("%01000d", n), time.Hour-time.Duration(n)*time.Millisecond, 0))
			}
			return j.Write(t.Context(), batch)
		}
		var refused error
		for refused == nil {
			refused = write()
		}
		if !strings.Contains(refused.Error(), "the disk is almost full") {
			t.Fatal(refused)
		}
		for attempt := 0; write() != nil; attempt++ {
			if attempt == 10 {
				t.Fatal("the journal does not make room")
			}
		}
		if page := s.page(j, history.Query{Key: fmt.Sprintf("%01000d", 1)}); len(page.Holds) != 0 || !page.Gaps[0].To.After(ago(time.Hour)) {
			t.Errorf("the oldest hold: %d holds, gaps %+v", len(page.Holds), page.Gaps)
		}
	})
	t.Run("read-only", func(t *testing.T) {
		check(t, syscall.Mount("tmpfs", dir, "tmpfs", syscall.MS_REMOUNT|syscall.MS_RDONLY, ""))
		j, err := history.OpenReader(t.Context(), filepath.Join(dir, "a.db"))
		check(t, err)
		defer j.Close()
		if page, err := j.History(t.Context(), history.Query{Key: "before"}); err != nil || len(page.Holds) != 1 {
			t.Errorf("History: %+v, %v", page, err)
		}
	})
}

func TestPostgres(t *testing.T) {
	server := servers.StartPostgres(t, nil)
	proxy := servers.StartProxy(t, server.Addr())
	url := strings.Replace(server.URL("postgres"), server.Addr(), proxy.Addr(), 1)
	t.Run("unreachable", func(t *testing.T) {
		survive(t, filepath.Join(t.TempDir(), "locks.db"), url+"&prefix=a", proxy.Refuse, proxy.Resume, "postgres at")
	})
	t.Run("hanging", func(t *testing.T) {
		survive(t, filepath.Join(t.TempDir(), "locks.db"), url+"&prefix=b", proxy.Blackhole, proxy.Resume, context.DeadlineExceeded.Error())
	})
	t.Run("pooler", func(t *testing.T) {
		testFirstUse(&site{T: t, url: servers.StartPgBouncer(t, server, "transaction", 2).URL("postgres") + "&prefix=c"})
	})
	t.Run("create_schema", func(t *testing.T) {
		r, err := history.Open(url+"&prefix=d&create_schema=false", nil)
		check(t, err)
		r.End(history.Hold{Key: "k"})
		if err := r.Close(t.Context()); !errors.Is(err, history.ErrNoJournal) {
			t.Errorf("Close: %v", err)
		}
	})
}
