package zklock_test

import (
	"errors"
	"fmt"
	"path"
	"sync"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// Where new locks are refused for a quota, the others are released all the same.
func TestReleasesBesideRefusals(t *testing.T) {
	r := onSharedServer(t)
	b, tap := r.open(longSession)
	leases := make([]driver.Lease, 30)
	for i := range leases {
		leases[i] = r.Granted(b, request(fmt.Sprint("held", i), "o"))
	}
	quota := path.Join("/zookeeper/quota", r.root)
	for _, node := range [][2]string{
		{quota, ""},
		{quota + "/zookeeper_limits", "count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=1"},
		{quota + "/zookeeper_stats", "count=0,bytes=0"},
	} {
		if _, err := r.conn.Create(node[0], []byte(node[1]), 0, zk.WorldACL(zk.PermAll)); err != nil {
			t.Fatal(err)
		}
	}
	tap.Apply(func(p *servers.Proxy) { p.Delay(servers.Down, 10*time.Millisecond) }) // so that calls meet
	var wg sync.WaitGroup
	for i, lease := range leases {
		wg.Go(func() {
			lease, err := b.Acquire(r.Ctx(), request(fmt.Sprint("new", i), "o"))
			refused, ok := errors.AsType[*zklock.ServerError](err)
			if !ok || refused.Problem != zklock.ProblemQuota || !errors.Is(err, driver.ErrNotApplied) {
				t.Errorf("%+v, %v, want a refusal for the quota", lease, err)
			}
		})
		wg.Go(func() {
			if err := b.Release(r.Ctx(), lease); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
}
