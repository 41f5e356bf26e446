package sharing_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/shard"
	"github.com/go-dlm/dlm/internal/sharing"
)

const randomID = "/IPZRMGL5HCDBBQXTPBDULFHEAJ"

func TestEveryRoleHasPlainWords(t *testing.T) {
	member := shard.NewName("web")
	for label, role := range map[string]string{
		"web":                               "",
		"web" + sharing.PoolRole:            "pool queue",
		"web+count:2" + sharing.PoolRole:    "pool queue",
		"web" + sharing.ItemRole("a"):       "pool item",
		"web" + sharing.ItemRole("a/b"):     "pool item",
		"web" + sharing.OnceRole:            "minimum hold",
		"web" + sharing.StandbyRole:         "standby",
		"web" + sharing.RunRole(1e9, false): "job with takeover",
		"web" + sharing.RunRole(1e9, true):  "job with takeover",
		string(member):                      "shard",
		member.MemberLabel(2):               "group member",
		member.MemberLabel(shard.Named):     "group member",
		member.LeavingLabel():               "leaving member",
		member.WaitingLabel():               "joining member",
		member.FailingLabel():               "failing member",
		member.OfferLabel("eu"):             "offering a shard",
		member.DelayLabel(time.Second):      "delaying new members",
	} {
		for _, id := range []string{randomID, randomID + "@client"} {
			got := sharing.Describe(label + id)
			if want := (sharing.Party{Name: "web", ID: id, Role: role}); got != want {
				t.Errorf("%s: got %+v, want %+v", label, got, want)
			}
			if text := sharing.SearchText(got.Cell()); text != id {
				t.Errorf("a search for %s looks for %q, want %q", got.Cell(), text, id)
			}
		}
	}
}

func TestOtherOwnersAreShownAsTheyAre(t *testing.T) {
	for _, owner := range []string{"", "/", "plain", "c++/R", "a+item/b/R", "a+run:xs/R", "a~short/R", "a~ABCDEFGH,other/R"} {
		if got := sharing.Describe(owner); got.Cell() != owner || got.Role != "" {
			t.Errorf("%q is shown as %+v", owner, got)
		}
	}
}

func TestJobsAreRunningOrFinished(t *testing.T) {
	const owner = "web+run:3600s/R"
	for ttl, want := range map[time.Duration]string{time.Minute: "web/R(running-job)", time.Hour: "web/R(finished-job)"} {
		if got := sharing.DescribeHolder(driver.HolderInfo{Owner: owner, TTL: ttl}, driver.Properties{}).Cell(); got != want {
			t.Errorf("with a TTL of %v: got %s, want %s", ttl, got, want)
		}
	}
	if got := sharing.DescribeWaiter(owner).Cell(); got != "web/R(standby)" {
		t.Errorf("a waiter is %s", got)
	}
}
