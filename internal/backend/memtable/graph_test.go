package memtable

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// scanHolderParties and scanWriterAhead follow the definitions, without indexes.
func scanHolderParties(t *Table, ticket *record, upTo int64) (parties []string) {
	for _, h := range t.Grants(ticket.Key, 0) {
		conflicts := h.Mode == driver.Exclusive || ticket.Mode == driver.Exclusive
		if conflicts && len(t.PartyTickets(h.Party, upTo+1)) > 0 && !slices.Contains(parties, h.Party) {
			parties = append(parties, h.Party)
		}
	}
	return parties
}

func scanWriterAhead(t *Table, ticket *record) (party string) {
	for w := range t.key(ticket.Key).queue.all() {
		if w.ID < ticket.ID && w.Mode == driver.Exclusive && w.Party != "" && w.Party != ticket.Party {
			party = w.Party
		}
	}
	return party
}

func TestGraphAgreesWithScans(t *testing.T) {
	rnd, table := rand.New(rand.NewPCG(1, 0)), New()
	step := lockrules.Step{Table: table, Quota: lockrules.Unlimited{}}
	var found int
	for i := range 3000 {
		step.Now++
		table.Expire(step.Now)
		req := request(fmt.Sprint(rnd.IntN(3)), rnd.IntN(40))
		req.Party, req.TTL = []string{"", "a", "b", "c", "d", "e", "f"}[rnd.IntN(7)], time.Duration(1+rnd.IntN(400))
		if rnd.IntN(5) > 0 {
			req.Mode = driver.Shared
		}
		switch own := table.Find(req.Key, req.Owner); {
		case own != nil && rnd.IntN(4) == 0:
			_ = step.Release(driver.Lease{Key: req.Key, Owner: req.Owner})
		case own != nil && rnd.IntN(4) == 0:
			_ = step.Downgrade(own.Lease())
		default:
			_, _ = step.Acquire(req, time.Duration(1+rnd.IntN(100)))
		}
		ticket := &record{Key: req.Key, Party: req.Party, Mode: driver.Mode(rnd.IntN(2)), ID: table.LastTicket - rnd.Int64N(30)}
		got, want := slices.Collect(table.HolderParties(ticket, ticket.ID)), scanHolderParties(table, ticket, ticket.ID)
		if found += len(want); !slices.Equal(got, want) {
			t.Fatalf("step %d: the holders' parties are %q, want %q", i, got, want)
		}
		if got, want := table.WriterAhead(ticket), scanWriterAhead(table, ticket); got != want {
			t.Fatalf("step %d: the writer ahead is %q, want %q", i, got, want)
		}
	}
	if found < 500 {
		t.Errorf("only %d parties were compared", found)
	}
}

func TestResizeReachesAllRecords(t *testing.T) {
	c := &crowd{table: New(), size: 4}
	c.Step = lockrules.Step{Table: c.table, Quota: lockrules.Unlimited{}}
	c.fill(func(string) claim { return claim{limit: 2} })
	check := func(want int) {
		t.Helper()
		records := c.table.Records("k")
		for _, r := range c.table.StartCopy().Finish(new(sync.Mutex)) {
			records = append(records, &r)
		}
		for _, r := range records {
			if r.Limit != want {
				t.Errorf("%+v, want limit %d", r, want)
			}
		}
	}
	c.table.ChangeLimit("k", 2, 3)
	check(3)
	c.table.Expire(time.Minute) // two tickets lapse
	check(3)
	c.table.ChangeLimit("k", 3, 4)
	check(4)
}
