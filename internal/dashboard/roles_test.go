package dashboard

import (
	"net/url"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
)

func TestRolesAndStandbys(t *testing.T) {
	run(t, func(f *fixture) {
		for _, req := range []driver.Request{
			{Key: "job", Owner: "first+run:3600s/R"},
			{Key: "job/standbys", Owner: "second+standby/S", Mode: driver.Shared},
			{Key: "pool/a", Owner: "web+item/T"},
			{Key: "plain", Owner: "web/U"},
		} {
			req.TTL, req.Limit = time.Minute, 1
			_, err := f.Acquire(f.t.Context(), req)
			want(f, err, nil)
		}
		var parties []*partyView
		for _, row := range f.list("sort=key").Data.Rows {
			parties = append(parties, row.Oldest.Party)
		}
		want(f, f.json(parties), `[{"value":"first/R","role":"running job"},{"value":"second/S","role":"standby"},null,`+
			`{"value":"web/T","role":"pool item"}]`)
		job := get[keyView](f, "key?key=job").Data
		want(f, job.Holders[0].Owner, "first+run:3600s/R")
		want(f, job.StandbyCount, 1)
		want(f, *job.Standbys[0].Party, partyView{"second/S", "standby"})
		want(f, f.keys("search="+url.QueryEscape("web/T")), "pool/a")
		want(f, f.keys("search="+url.QueryEscape("pool item")), "pool/a")
	})
}
