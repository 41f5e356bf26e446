package listing

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
)

const maxInspections = 256

// fakeStore counts a Lister's work. A step takes one millisecond.
type fakeStore struct {
	Lister
	keys        []string
	scans       int
	inspections atomic.Int64
}

func newFakeStore(records, limit int) *fakeStore {
	s := &fakeStore{}
	for i := range records {
		s.keys = append(s.keys, fmt.Sprintf("%05d", i))
	}
	s.Scan = func(context.Context, string) ([]string, error) {
		s.scans++
		return slices.Concat(s.keys, s.keys[:1]), nil
	}
	s.MaxKeys = maxInspections
	s.Describe = func(_ context.Context, keys []string, _ int) (infos []driver.KeyInfo, _ error) {
		s.inspections.Add(int64(len(keys)))
		time.Sleep(time.Millisecond)
		for _, key := range keys {
			if limit > 0 {
				infos = append(infos, driver.KeyInfo{Key: key, Limit: limit})
			}
		}
		return infos, nil
	}
	return s
}

func (s *fakeStore) page(t *testing.T, after string, limit int) (keys []string) {
	t.Helper()
	infos, err := s.List(t.Context(), "", after, limit)
	if err != nil {
		t.Fatal(err)
	}
	for _, info := range infos {
		keys = append(keys, info.Key)
	}
	return keys
}

func TestListScansOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFakeStore(1000, 1)
		var all []string
		for page := s.page(t, "", 50); len(page) > 0; page = s.page(t, all[len(all)-1], 50) {
			all = append(all, page...)
		}
		if !slices.Equal(all, s.keys) || s.scans != 1 || s.inspections.Load() != 1000 {
			t.Errorf("%d keys, %d scans, %d inspections; want 1000, 1, 1000", len(all), s.scans, s.inspections.Load())
		}
	})
}

func TestListSkipsFreeKeysInBulk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		page := newFakeStore(4*maxInspections, 0).page(t, "", 1)
		// Nine steps double the step size to its maximum.
		if steps := time.Since(start).Milliseconds(); len(page) != 0 || steps != 9+3 {
			t.Errorf("%q after %d steps, want nothing after 12", page, steps)
		}
	})
}

func TestListFindsNewKeys(t *testing.T) {
	for name, test := range map[string]struct {
		records int
		between func(*testing.T, *fakeStore)
	}{
		"small listing":  {maxRescanned, func(*testing.T, *fakeStore) {}},
		"new listing":    {maxRescanned + 1, func(t *testing.T, s *fakeStore) { s.page(t, "", 1) }},
		"expired cursor": {maxRescanned + 1, func(*testing.T, *fakeStore) { time.Sleep(cursorLifetime + 1) }},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newFakeStore(test.records, 1)
			first := s.page(t, "", 1)[0]
			s.keys = append(s.keys, first+"new")
			test.between(t, s)
			if next := s.page(t, first, 1)[0]; next != first+"new" {
				t.Errorf("%s: the second page has %q", name, next)
			}
		})
	}
}
