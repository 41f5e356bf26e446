package shard_test

import (
	"reflect"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/shard"
)

func held(key string, values ...string) driver.KeyInfo {
	info := driver.KeyInfo{Key: key}
	for _, value := range values {
		info.Holders = append(info.Holders, driver.HolderInfo{Owner: value})
	}
	return info
}

// The keys and labels are a stored format, which members of different releases share.
func TestStoredFormat(t *testing.T) {
	t.Parallel()
	name := shard.Name("web~AAAAAAAA")
	got := []string{shard.MembersKey("g"), shard.Key("g", 17), name.MemberLabel(64), name.LeavingLabel()}
	want := []string{"g/members", "g/shards/17", "web~AAAAAAAA,shards=64", "web~AAAAAAAA,leaving"}
	got = append(got, shard.NamedKey("g", "a/b"), name.MemberLabel(shard.Named), name.WaitingLabel(), name.FailingLabel())
	want = append(want, "g/shards/a/b", "web~AAAAAAAA,shards=+16381", "web~AAAAAAAA,waiting", "web~AAAAAAAA,failing")
	got = append(got, name.OfferLabel("17"), name.DelayLabel(time.Minute))
	want = append(want, "web~AAAAAAAA,offer=IURVIDYVATGR", "web~AAAAAAAA,delay=60000")
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAnyIDSurvivesALabel(t *testing.T) {
	t.Parallel()
	for _, id := range []string{"web-1:42", "http://a/b@c", "~", ",", "x~AAAAAAAA,leaving", "x~AAAAAAAA,shards=2", "ü"} {
		name := shard.NewName(id)
		info := held("g/members", name.MemberLabel(64)+"/RANDOM@client")
		want := shard.Roster{{Name: name, Shards: 64}}
		if got := shard.ReadRoster(&info); !reflect.DeepEqual(got, want) || shard.NameOf(string(name)+"/RANDOM").ID() != id {
			t.Errorf("id %q: the roster is %v, want %v", id, got, want)
		}
	}
	for _, value := range []string{"", "/", "host:1/RANDOM", "~AAAAAAAA/RANDOM", "a~AAAAAAA/RANDOM", "a~AAAaAAAA/RANDOM", "a~AAAAAAAA"} {
		if name := shard.NameOf(value); name != "" {
			t.Errorf("the value %q belongs to the member %q, want none", value, name)
		}
	}
}

func TestGroups(t *testing.T) {
	t.Parallel()
	list := []driver.KeyInfo{
		held("club/members", "host:1/R"),
		held("g/members", "a~AAAAAAAA,shards=12/R", "reader/R", "b~BBBBBBBB,shards=12/R", "a~AAAAAAAA,leaving/R", "c~CCCCCCCC,shards=99999/R"),
		held("g/shards/0", "b~BBBBBBBB/R"),
		held("g/shards/10", "a~AAAAAAAA/R"),
		held("g/shards/11", "operator/R"),
		held("g/shards/2", "a~AAAAAAAA/R"),
		held("g/shards/3", "b~DEADDEAD/R"),
	}
	want := []shard.Group{{
		Name: "g", Shards: 12, Unowned: []int{1, 4, 5, 6, 7, 8, 9, 11},
		Members: []shard.Member{
			{ID: "a", Leaving: true, Shards: []int{2, 10}},
			{ID: "b", Shards: []int{0}},
			{ID: "b", Leaving: true, Shards: []int{3}},
		},
	}}
	if got := shard.Groups(list); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
	for _, info := range list {
		if got := shard.HasMembers(info); got != (info.Key == "g/members") {
			t.Errorf("HasMembers(%s) is %v", info.Key, got)
		}
	}
}
