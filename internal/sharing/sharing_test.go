package sharing_test

import (
	"reflect"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/sharing"
)

// The roles are a stored format, which other languages write too.
func TestRoles(t *testing.T) {
	for got, want := range map[string]string{
		sharing.RunRole(time.Hour, false): "+run:3600s",
		sharing.RunRole(time.Hour, true):  "+takeover:3600s",
		sharing.ItemRole("gpu0"):          "+item",
		sharing.ItemRole("/dev/tty0"):     "+item:2",
		sharing.PoolRole:                  "+pool",
		sharing.ItemKey("gpus", "gpu0"):   "gpus/gpu0",
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestTickState(t *testing.T) {
	for _, c := range []struct {
		owner    string
		ttl      time.Duration
		want     sharing.Tick
		tookOver bool
	}{
		{"web:1+run:60s/X", time.Minute - time.Millisecond, sharing.Running, false},
		{"web:1+run:60s/X", time.Minute, sharing.Finished, false},
		{"a/b+takeover:60s/X@client", time.Second, sharing.Running, true},
		{"a/b+takeover:60s/X@client", time.Hour, sharing.Finished, true},
		{"web:1+once/X@client", time.Second, sharing.Claimed, false},
		{"web:1/X", time.Second, sharing.Blocked, false},
		{"web:1+item/X", time.Second, sharing.Blocked, false},
		{"web+run:60s:1/X", time.Second, sharing.Blocked, false},
		{"web+run:99999999999999999999s/X", time.Second, sharing.Blocked, false},
		{"", time.Second, sharing.Blocked, false},
	} {
		if got := sharing.TickState(driver.HolderInfo{Owner: c.owner, TTL: c.ttl}); got != c.want {
			t.Errorf("%q with a TTL of %v: state %d, want %d", c.owner, c.ttl, got, c.want)
		}
		if got := sharing.TookOver(c.owner); got != c.tookOver {
			t.Errorf("TookOver(%q) = %v", c.owner, got)
		}
	}
}

func TestPools(t *testing.T) {
	key := func(key, holder string, waiters ...string) driver.KeyInfo {
		info := driver.KeyInfo{Key: key}
		if holder != "" {
			info.Holders = []driver.HolderInfo{{Owner: holder + "/X"}}
		}
		for _, w := range waiters {
			info.Waiters = append(info.Waiters, driver.WaiterInfo{Owner: w + "/X@client"})
		}
		return info
	}
	got := sharing.Pools([]driver.KeyInfo{
		key("gpus", "c+pool", "d+pool"),
		key("gpus/0", "repair"),
		key("gpus/1", "a+rank:0000000003e8000000ff+item", "c+item"),
		key("gpus/2", "", "c+item"),
		key("gpus/big", "e+pool"),
		key("gpus/big/0", "f+item"),
		key("gpus/logs/1", "unrelated"),
		key("gpus/queue-8872fa7b26b0c523", "k+count:2+pool"),
		key("no-slash", "g+item"),
		key("orders/17", "h"),
		key("ttys//dev/tty0", "i+item:2"),
		key("ttys//dev/tty1", "repair", "j+item:2"),
		key("ttys//dev/tty2", "repair"),
	})
	want := []sharing.Pool{
		{Name: "gpus", Waiting: 3, Queues: []string{"gpus", "gpus/queue-8872fa7b26b0c523"}, Items: []sharing.Item{
			{Name: "0", Key: "gpus/0", Holder: "repair", OutOfService: true},
			{Name: "1", Key: "gpus/1", Holder: "a"},
		}},
		{Name: "gpus/big", Waiting: 1, Queues: []string{"gpus/big"}, Items: []sharing.Item{{Name: "0", Key: "gpus/big/0", Holder: "f"}}},
		{Name: "ttys", Items: []sharing.Item{
			{Name: "/dev/tty0", Key: "ttys//dev/tty0", Holder: "i"},
			{Name: "/dev/tty1", Key: "ttys//dev/tty1", Holder: "repair", OutOfService: true},
			{Name: "/dev/tty2", Key: "ttys//dev/tty2", Holder: "repair", OutOfService: true},
		}},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}

func TestTickHolder(t *testing.T) {
	plain, once := driver.HolderInfo{Owner: "a/X"}, driver.HolderInfo{Owner: "b+once/X"}
	rounded := driver.HolderInfo{Owner: "c+run:600s/X", TTL: 61 * time.Second, Remaining: 65 * time.Second}
	for _, c := range []struct {
		holders  []driver.HolderInfo // the last one decides
		sessions bool
		want     sharing.Tick
	}{
		{[]driver.HolderInfo{plain}, false, sharing.Blocked},
		{[]driver.HolderInfo{plain, once}, false, sharing.Claimed},
		{[]driver.HolderInfo{rounded}, false, sharing.Finished},
		{[]driver.HolderInfo{rounded}, true, sharing.Running},
	} {
		holder, got := sharing.TickHolder(c.holders, driver.Properties{SessionLeases: c.sessions})
		if got != c.want || holder != c.holders[len(c.holders)-1] {
			t.Errorf("%+v: state %d of %+v", c, got, holder)
		}
	}
}
