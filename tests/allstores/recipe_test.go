package allstores_test

import (
	"context"
	"errors"
	"net/url"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"

	"github.com/go-dlm/dlm"
)

// holdBoth is the recipe of docs/migrating.md.
func holdBoth(ctx context.Context, old *redsync.Mutex, m *dlm.Manager, work func(context.Context) error) error {
	if err := old.LockContext(ctx); err != nil {
		return err
	}
	defer old.UnlockContext(context.WithoutCancel(ctx))

	// redsync does not renew its lock. Extend it, and cancel the work if it expires.
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	expiry := time.AfterFunc(time.Until(old.Until()), func() { cancel(redsync.ErrLockAlreadyExpired) })
	defer expiry.Stop()
	stop := make(chan struct{})
	defer func() { stop <- struct{}{} }() // waits for an extension in progress
	go func() {
		for {
			select {
			case <-stop:
				return
			case <-time.After(max(time.Until(old.Until())/3, 100*time.Millisecond)):
			}
			if extended, _ := old.ExtendContext(context.WithoutCancel(ctx)); extended {
				expiry.Reset(time.Until(old.Until()))
			}
		}
	}()

	err := dlm.WithDistributedLock(ctx, m, old.Name(), 30*time.Second, work)
	return errors.Join(err, context.Cause(ctx))
}

func TestRecipeIsAsPrinted(t *testing.T) {
	page, err := os.ReadFile("../../docs/migrating.md")
	check(t, err)
	source, err := os.ReadFile("recipe_test.go")
	check(t, err)
	printed := regexp.MustCompile("(?s)```go\n(func holdBoth.*?)```").FindSubmatch(page)
	if printed == nil || !strings.Contains(string(source), string(printed[1])) {
		t.Error("holdBoth differs from the recipe in docs/migrating.md")
	}
}

// redsyncRecipe runs holdBoth with redsync's defaults, under which a lock expires after 8s.
func (s store) redsyncRecipe(t *testing.T) {
	u, err := url.Parse(s.URL)
	check(t, err)
	client, m := redisClient(t, u), s.open(t, nil)
	locks := redsync.New(goredis.NewPool(client))
	abandoned := make(chan error, 1)
	go func() {
		abandoned <- holdBoth(t.Context(), locks.NewMutex("deleted"), m, func(ctx context.Context) error {
			err := client.Del(ctx, "deleted").Err()
			<-ctx.Done()
			return err
		})
	}()

	check(t, holdBoth(t.Context(), locks.NewMutex(t.Name()), m, func(ctx context.Context) error {
		select {
		case <-ctx.Done():
			return errors.New("the work was canceled")
		case <-time.After(9 * time.Second):
		}
		if tryRedsync(t, u) != nil {
			return errors.New("the old lock is free while the work runs")
		}
		return nil
	}))
	if tryRedsync(t, u) == nil {
		t.Error("the old lock is still held after the work")
	}
	if err := <-abandoned; !errors.Is(err, redsync.ErrLockAlreadyExpired) {
		t.Errorf("after the loss of the old lock: %v, want ErrLockAlreadyExpired", err)
	}
}
