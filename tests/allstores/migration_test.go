package allstores_test

import (
	"errors"
	"net/url"
	"os"
	"syscall"
	"testing"
	"time"

	bsm "github.com/bsm/redislock"
	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/hashicorp/consul/api"
	"github.com/redis/go-redis/v9"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

// tryLock takes the key t.Name() as a new client. It returns nil if it cannot.
type tryLock func(t *testing.T, store *url.URL) (unlock func() error)

// otherTools are the tools of docs/migrating.md, by store.
var otherTools = map[string]map[string]tryLock{
	"sqlite": {"flock": tryFlock},
	"redis":  {"redsync": tryRedsync, "bsm": tryBSM},
	"etcd":   {"Mutex": tryEtcdMutex},
	"consul": {"api.Lock": tryConsulLock},
}

// holdBothRollout checks that adjacent versions of the rollout exclude each other,
// and that skipping the middle one is unsafe.
func (s store) holdBothRollout(t *testing.T, oldOnly tryLock) {
	m := s.open(t, nil)
	dlmOnly := func(t *testing.T, _ *url.URL) func() error {
		lock, err := m.TryLock(t.Context(), t.Name(), ttl)
		return ifLocked(err, func() error { return lock.Release(t.Context()) })
	}
	both := func(t *testing.T, u *url.URL) func() error {
		outer := oldOnly(t, u)
		if outer == nil {
			return nil
		}
		inner := dlmOnly(t, u)
		if inner == nil {
			check(t, outer())
			return nil
		}
		return func() error { return errors.Join(inner(), outer()) }
	}
	u, err := url.Parse(s.URL)
	check(t, err)
	versions := []tryLock{oldOnly, both, dlmOnly}
	for i, first := range versions {
		for j, second := range versions {
			unlock := first(t, u)
			if unlock == nil {
				t.Fatalf("version %d cannot take the free key", i)
			}
			overlap := second(t, u)
			if skipped := i-j == 2 || j-i == 2; (overlap != nil) != skipped {
				t.Errorf("version %d holds beside version %d: %t, want %t", j, i, overlap != nil, skipped)
			}
			if overlap != nil {
				check(t, overlap())
			}
			check(t, unlock())
		}
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func ifLocked(err error, unlock func() error) func() error {
	if err != nil {
		return nil
	}
	return unlock
}

func tryFlock(t *testing.T, store *url.URL) func() error {
	file, err := os.Create(store.Path + ".flock")
	check(t, err)
	t.Cleanup(func() { file.Close() })
	fd := int(file.Fd())
	return ifLocked(syscall.Flock(fd, syscall.LOCK_EX|syscall.LOCK_NB), func() error { return syscall.Flock(fd, syscall.LOCK_UN) })
}

func redisClient(t *testing.T, store *url.URL) *redis.Client {
	client := redis.NewClient(&redis.Options{Addr: store.Host})
	t.Cleanup(func() { client.Close() })
	return client
}

func tryRedsync(t *testing.T, store *url.URL) func() error {
	mutex := redsync.New(goredis.NewPool(redisClient(t, store))).NewMutex(t.Name(), redsync.WithExpiry(ttl))
	return ifLocked(mutex.TryLockContext(t.Context()), func() error {
		_, err := mutex.UnlockContext(t.Context())
		return err
	})
}

func tryBSM(t *testing.T, store *url.URL) func() error {
	lock, err := bsm.Obtain(t.Context(), redisClient(t, store), t.Name(), ttl, nil)
	return ifLocked(err, func() error { return lock.Release(t.Context()) })
}

func tryEtcdMutex(t *testing.T, store *url.URL) func() error {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{store.Host}, Logger: zap.NewNop()})
	check(t, err)
	t.Cleanup(func() { client.Close() })
	session, err := concurrency.NewSession(client)
	check(t, err)
	mutex := concurrency.NewMutex(session, t.Name())
	return ifLocked(mutex.TryLock(t.Context()), func() error { return mutex.Unlock(t.Context()) })
}

func tryConsulLock(t *testing.T, store *url.URL) func() error {
	client, err := api.NewClient(&api.Config{Address: store.Host})
	check(t, err)
	session, _, err := client.Session().CreateNoChecks(nil, nil)
	check(t, err)
	lock, err := client.LockOpts(&api.LockOptions{
		Key: t.Name() + "/.lock", Session: session, LockTryOnce: true, LockWaitTime: time.Millisecond,
	})
	check(t, err)
	held, err := lock.Lock(nil)
	check(t, err)
	if held == nil {
		return nil
	}
	return lock.Unlock
}
