package dashboard

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/shard"
)

// join adds a member to a group of ten shards, and gives it some of them.
func (f *fixture) join(group, id string, shards ...int) {
	name := shard.NewName(id)
	req := driver.Request{Key: shard.MembersKey(group), Owner: name.MemberLabel(10) + "/R", TTL: time.Hour, Mode: driver.Shared, Limit: 1}
	_, err := f.Acquire(f.t.Context(), req)
	want(f, err, nil)
	for _, n := range shards {
		f.claim(shard.Key(group, n), string(name)+"/R")
	}
}

func (f *fixture) sharing(query string) sharingView {
	return get[sharingView](f, "sharing?"+query).Data
}

func (f *fixture) json(value any) string {
	text, err := json.Marshal(value)
	want(f, err, nil)
	return string(text)
}

func TestPoolsAndGroups(t *testing.T) {
	run(t, func(f *fixture) {
		f.claim("plain", "holder/R")
		want(f, f.json(f.sharing("")), `{"pools":[],"groups":[],"more":false}`)
		f.claim("b", "next+pool/R")
		f.claim("b/gpu0", "web+item/R")
		f.claim("b/gpu1", "repair/R")
		f.join("a", "one", 0, 1, 2, 7)
		f.join("a", "two", 3, 9)
		advance(sampleInterval)
		const items = `[{"name":"gpu0","key":"b/gpu0","holder":"web","outOfService":false},` +
			`{"name":"gpu1","key":"b/gpu1","holder":"repair","outOfService":true}]`
		want(f, f.json(f.sharing("").Pools), `[{"name":"b","waiting":1,"items":`+items+`,"itemCount":2,"partial":false}]`)
		want(f, f.json(f.sharing("").Groups), `[{"name":"a","shards":10,"members":[`+
			`{"id":"one","leaving":false,"shards":{"count":4,"ranges":"0-2, 7"}},`+
			`{"id":"two","leaving":false,"shards":{"count":2,"ranges":"3, 9"}}`+
			`],"memberCount":2,"unowned":{"count":4,"ranges":"4-6, 8"}}]`)
		want(f, f.sharing("prefix=a/m").Groups[0].Unowned, nil)
		want(f, f.request("sharing?prefix=%ff").Code, http.StatusBadRequest)

		f.client = "team" // it sees the items of b, but not its queue
		want(f, f.json(f.sharing("")), `{"pools":[{"name":"b","waiting":0,"items":`+items+`,"itemCount":2,"partial":true}],"groups":[],"more":false}`)
		want(f, len(f.sharing("prefix=a").Groups), 0)
	})
}

func TestShardsBeyondTheSampleAreNotUnowned(t *testing.T) {
	run(t, func(f *fixture) {
		f.join("a", "one", 0)
		for i := range maxKeys - 6 {
			f.claim(fmt.Sprint("c/", i), "holder")
		}
		f.join("z/g", "one", 0, 1, 2, 3, 4, 5, 6, 7, 8, 9)
		view := f.sharing("")
		want(f, view.More, true)
		want(f, *view.Groups[0].Unowned, shardsView{9, "1-9"})
		want(f, view.Groups[1].Members[0].Shards, shardsView{3, "0-2"})
		want(f, view.Groups[1].Unowned, nil)

		want(f, *f.sharing("prefix=z/g/").Groups[0].Unowned, shardsView{})
		f.client = "team"
		want(f, *f.sharing("").Groups[0].Unowned, shardsView{})
		want(f, f.sharing("").More, false)
	})
}

func TestSharingPageIsBounded(t *testing.T) {
	for _, add := range []func(f *fixture, name string){
		func(f *fixture, name string) { f.join(name, "one", 0) },
		func(f *fixture, name string) { f.claim(name+"/a", "one+item/R") },
	} {
		run(t, func(f *fixture) {
			for i := range maxShared + 2 {
				add(f, fmt.Sprint(i))
				advance(sampleInterval)
				view := f.sharing("")
				want(f, len(view.Pools)+len(view.Groups), min(i+1, maxShared))
				want(f, view.More, i >= maxShared)
			}
		})
	}
}
