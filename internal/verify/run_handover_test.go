package verify

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/go-dlm/dlm/memlock"
)

func TestAwaitHandover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memlock.NewStore()
		run, err := Start(t.Context(), Config{Open: func(context.Context, Target) (Client, error) {
			backend, err := memlock.New(store, nil)
			if err != nil {
				return nil, err
			}
			return NewClient(backend)
		}})
		if err != nil {
			t.Fatal(err)
		}
		defer run.Close()
		before := Check(run.History()).Status(CheckProgress)
		run.AwaitHandover(t.Context())
		if after := Check(run.History()).Status(CheckProgress); before != Unknown || after != Pass || run.now() >= handoverTimeout {
			t.Errorf("progress went from %s to %s in %v, want unknown to pass before the timeout", before, after, run.now())
		}
	})
}
