package zklock_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/driver"
)

func TestUnknownNodeBlocksKey(t *testing.T) {
	r := onSharedServer(t)
	b := r.openWith(zklock.Options{})
	r.create("")
	for i, name := range []string{"v2-x1-owner-0000000001", "x1-nonsense-0000000002", "sub"} {
		key := fmt.Sprint("k", i)
		r.create("/"+key, "/"+key+"/"+name)
		req := request(key, "a")
		for _, req.Enqueue = range []bool{false, true} {
			_, err := b.Acquire(r.Ctx(), req)
			r.wantProblem(err, zklock.ProblemFormat, "upgrade dlm")
		}
		_, err := b.ForceRelease(r.Ctx(), key, 0)
		r.wantProblem(err, zklock.ProblemFormat, name)
		if got := r.children(key); !slices.Equal(got, []string{name}) {
			t.Errorf("children = %q, want only %q", got, name)
		}
		list, err := b.List(r.Ctx(), key, "", 0)
		if err != nil || len(list) != 1 || len(list[0].Holders) != 1 || !strings.Contains(list[0].Holders[0].Owner, name) {
			t.Errorf("List = %+v, %v; want %q as the holder", list, err, name)
		}
		r.Must(r.conn.Delete(r.root+"/"+key+"/"+name, -1))
		r.Granted(b, req)
	}
}

func TestUnknownNodeBlocksOnlyLaterRequests(t *testing.T) {
	r := onSharedServer(t)
	b := r.openWith(zklock.Options{})
	batch := []driver.Renewal{{Lease: r.Granted(b, request("k", "holder"))}}
	r.Refused(b, request("k", "waiter"))
	r.create("/k/v2-0000000000")
	_, err := b.Acquire(r.Ctx(), request("k", "late"))
	r.wantProblem(err, zklock.ProblemFormat, "upgrade dlm")
	b.Extend(r.Ctx(), batch)
	r.Must(batch[0].Err)
	r.Must(b.Release(r.Ctx(), batch[0].Lease))
	r.Must(b.Release(r.Ctx(), r.Granted(b, request("k", "waiter"))))
	if got := r.children("k"); len(got) != 1 {
		t.Errorf("children = %q, want only the unknown node", got)
	}
}

func TestListSkipsNodesThatAreNotKeys(t *testing.T) {
	r := onSharedServer(t)
	b := r.openWith(zklock.Options{})
	r.Granted(b, request("k", "a"))
	r.create("/loose%zz", "/!note")
	if list, err := b.List(r.Ctx(), "", "", 0); err != nil || len(list) != 1 || list[0].Key != "k" {
		t.Errorf("List = %+v, %v; want only k", list, err)
	}
}
