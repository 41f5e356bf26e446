package cas_test

import (
	"context"
	"fmt"
	"log"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver/cas"
)

// mapStore is a whole adapter. A real one sends a request where this one takes its mutex.
type mapStore struct {
	mu      sync.Mutex
	records map[string]cas.Record
}

func (s *mapStore) Get(_ context.Context, key string) (cas.Record, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	rec := s.records[key]
	rec.Now = time.Now() // the store's clock
	return rec, nil
}

func (s *mapStore) Put(_ context.Context, version string, w cas.Write) (cas.Record, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.records[w.Key].Version != version {
		return cas.Record{}, cas.ErrConflict
	}
	s.records[w.Key] = cas.Record{Key: w.Key, Data: w.Data, Version: w.ID, Written: time.Now()}
	return s.records[w.Key], nil
}

func (s *mapStore) Delete(_ context.Context, key, version string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.records[key].Version != version {
		return cas.ErrConflict
	}
	delete(s.records, key)
	return nil
}

func (s *mapStore) List(_ context.Context, prefix, after string, _ int) (all []cas.Record, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, rec := range s.records {
		if strings.HasPrefix(key, prefix) && key > after {
			rec.Now = time.Now()
			all = append(all, rec)
		}
	}
	return all, nil
}

func Example() {
	ctx := context.Background()
	backend, err := cas.New(&mapStore{records: make(map[string]cas.Record)}, cas.Options{Name: "map"})
	if err != nil {
		log.Fatal(err)
	}
	manager, err := dlm.NewManager(backend, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer manager.Close(ctx)

	lock, err := manager.AcquireLock(ctx, "report", 15*time.Second)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(lock.Key, lock.Release(ctx))
	// Output: report <nil>
}
