package state

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
)

var firstSeed = flag.Uint64("seed", 0, "seed of the first model schedule")

var (
	errEarlyLoss = errors.New("a lease ended before its holder's deadline")
	errOverlap   = errors.New("conflicting holders")
	errToken     = errors.New("a token did not rise")
	errOrphan    = errors.New("an owner got a grant or ticket after withdrawing")
	errDiverged  = errors.New("replicas differ")
)

func TestModelSchedules(t *testing.T) {
	t.Parallel()
	count, grants, terms := longtest.Pick(150, 10_000), 0, uint64(0)
	for i := range uint64(count) {
		s := runSchedule(*firstSeed+i, bug{})
		if s.err != nil {
			t.Fatalf("replay with -seed %d: %v", *firstSeed+i, s.err)
		}
		grants, terms = grants+len(s.seen), terms+s.term
	}
	if t.Logf("%d schedules, %d grants, %d terms", count, grants, terms); grants < 5*count {
		t.Error("the schedules made too little progress")
	}
}

func TestModelSchedulesReplay(t *testing.T) {
	for seed := range uint64(5) {
		if !reflect.DeepEqual(runSchedule(seed, bug{}).log, runSchedule(seed, bug{}).log) {
			t.Errorf("seed %d gave two different logs", seed)
		}
	}
}

// bug disables one safeguard of a machine from outside.
type bug struct {
	beforeApply func(m *Machine, e *Entry, logTerm uint64)
	afterLoad   func(*Machine)
	symptom     error
}

func TestModelSchedulesCatchPlantedBugs(t *testing.T) {
	for name, b := range map[string]bug{
		"TermUnchecked":        {symptom: errEarlyLoss, beforeApply: func(_ *Machine, e *Entry, term uint64) { e.Term = term }},
		"CounterNotInSnapshot": {symptom: errToken, afterLoad: func(m *Machine) { m.table.LastToken = 0 }},
		"WithdrawalForgotten":  {symptom: errOrphan, beforeApply: func(m *Machine, _ *Entry, _ uint64) { clear(m.ended.latest) }},
	} {
		t.Run(name, func(t *testing.T) {
			for seed := range uint64(300) {
				if err := runSchedule(seed, b).err; errors.Is(err, b.symptom) {
					t.Logf("seed %d: %v", seed, err)
					return
				}
			}
			t.Error("no schedule caught the bug")
		})
	}
}

// schedule runs clients and three replicas over a model log, on one goroutine.
// Requests and proposals are lost, delayed, reordered and repeated. Leaders
// change and replicas restart from snapshots.
type schedule struct {
	rnd *rand.Rand
	bug bug
	err error
	now time.Time

	log      []logged
	replicas [3]*Machine
	leader   int
	term     uint64
	clock    Clock

	clients   [6]*modelOwner
	owners    int
	requests  []modelCall
	proposals []proposal
	seen      map[driver.Lease]bool
	lastToken map[string]int64
}

type logged struct {
	term uint64
	data []byte
}

// modelOwner is one acquisition. It relies on its lease until the deadline.
type modelOwner struct {
	request           driver.Request
	token, ticket     int64
	asked, deadline   time.Time
	gaveUp, withdrawn bool
}

type modelCall struct {
	op    Op
	owner *modelOwner
	sent  time.Time
}

type proposal struct {
	data  []byte
	calls []modelCall
}

func runSchedule(seed uint64, b bug) *schedule {
	s := &schedule{
		rnd: rand.New(rand.NewPCG(seed, 1)), bug: b, replicas: [3]*Machine{New(), New(), New()},
		seen: make(map[driver.Lease]bool), lastToken: make(map[string]int64),
	}
	s.elect()
	for step := 0; step < 250 && s.err == nil; step++ {
		s.now = s.now.Add(time.Duration(s.rnd.IntN(20)) * time.Millisecond)
		switch roll := s.rnd.IntN(100); {
		case roll < 45:
			s.sendRequest()
		case roll < 72:
			s.propose()
		case roll < 95:
			s.commit()
		case roll < 98:
			s.elect()
		default:
			s.restoreSnapshot()
		}
	}
	for i := 0; i < len(s.replicas) && s.err == nil; i++ {
		if s.catchUp(i); !bytes.Equal(s.replicas[i].Snapshot().Encode(), s.replicas[s.leader].Snapshot().Encode()) {
			s.fail(errDiverged, "")
		}
	}
	return s
}

func (s *schedule) fail(err error, owner string) {
	if s.err == nil {
		s.err = fmt.Errorf("%w (entry %d, owner %q)", err, len(s.log), owner)
	}
}

// deliver takes a message in transit, most often the newest. It may leave a copy.
func deliver[T any](rnd *rand.Rand, transit *[]T) (message T, ok bool) {
	n := len(*transit)
	if n == 0 {
		return message, false
	}
	i := pick(rnd, n-1, n-1, rnd.IntN(n))
	if message = (*transit)[i]; rnd.IntN(8) > 0 {
		*transit = slices.Delete(*transit, i, i+1)
	}
	return message, rnd.IntN(15) > 0
}

func (s *schedule) newOwner() *modelOwner {
	s.owners++
	req := acquireOp(pick(s.rnd, "lock", "lock", "rw", "permits"), fmt.Sprint("o", s.owners)).Request
	req.TTL = pick(s.rnd, 200*time.Millisecond, time.Second)
	switch req.Key {
	case "rw":
		req.Mode = pick(s.rnd, driver.Shared, driver.Exclusive)
	case "permits":
		req.Limit = 2
	}
	return &modelOwner{request: req}
}

func (s *schedule) sendRequest() {
	i := s.rnd.IntN(len(s.clients))
	if s.clients[i] == nil || s.clients[i].gaveUp {
		s.clients[i] = s.newOwner()
	}
	o := s.clients[i]
	op := Op{Kind: Acquire, Request: o.request, Token: o.token, TicketLife: modelTicketLife}
	switch {
	case s.rnd.IntN(5) == 0:
		op.Kind, o.gaveUp = Release, true
	case o.token != 0:
		op.Kind, op.TTL = Extend, pick(s.rnd, op.TTL, 2*op.TTL)
	}
	s.requests = append(s.requests, modelCall{op, o, s.now})
}

const modelTicketLife = 600 * time.Millisecond

func (s *schedule) propose() {
	var p proposal
	var ops []Op
	for range s.rnd.IntN(5) {
		if call, ok := deliver(s.rnd, &s.requests); ok {
			p.calls, ops = append(p.calls, call), append(ops, call.op)
		}
	}
	p.data = s.clock.Stamp(s.now, roomyLimits, ops).Encode()
	s.proposals = append(s.proposals, p)
}

// elect changes the leader after an outage, in which the old one goes on proposing.
func (s *schedule) elect() {
	if s.term > 0 {
		s.now = s.now.Add(time.Duration(s.rnd.IntN(1000)) * time.Millisecond)
		s.propose()
	}
	s.term++
	s.leader = s.rnd.IntN(len(s.replicas))
	s.catchUp(s.leader)
	s.clock = s.replicas[s.leader].NewClock(s.term, s.now)
}

func (s *schedule) restoreSnapshot() {
	m, err := Load(pick(s.rnd, s.replicas[:]...).Snapshot().Encode())
	if err != nil {
		s.fail(err, "")
		return
	}
	if s.bug.afterLoad != nil {
		s.bug.afterLoad(m)
	}
	s.replicas[s.rnd.IntN(len(s.replicas))] = m
	s.catchUp(s.leader)
}

func (s *schedule) catchUp(replica int) (last Outcome) {
	m := s.replicas[replica]
	for _, l := range s.log[m.index:] {
		e, err := DecodeEntry(l.data)
		if err != nil {
			panic(err)
		}
		if s.bug.beforeApply != nil {
			s.bug.beforeApply(m, e, l.term)
		}
		last = m.Apply(m.index+1, l.term, e)
	}
	return last
}

func (s *schedule) commit() {
	p, ok := deliver(s.rnd, &s.proposals)
	if !ok {
		return
	}
	s.log = append(s.log, logged{s.term, p.data})
	out := s.catchUp(s.leader)
	var leases []driver.Lease
	for _, e := range out.Events {
		leases = append(leases, e.Lease)
		s.handleGrantEvent(e.Event)
	}
	for i, r := range out.Results {
		leases = append(leases, r.Leases...)
		s.handleResult(p.calls[i], r)
	}
	s.checkTokens(leases)
	s.checkHolders()
}

func (s *schedule) handleGrantEvent(e driver.Event) {
	for _, o := range s.clients {
		if o != nil && o.request.Owner == e.Lease.Owner && o.ticket == e.Ticket && o.token == 0 {
			o.token, o.deadline = e.Lease.Token, o.asked.Add(min(e.Lease.TTL, modelTicketLife))
		}
	}
}

func (s *schedule) handleResult(call modelCall, r Result) {
	o := call.owner
	held, queued := errors.AsType[*driver.HeldError](r.Err)
	switch {
	case call.op.Kind == Release:
		o.withdrawn = o.withdrawn || r.Err == nil
	case o.withdrawn && (queued || len(r.Leases) > 0):
		s.fail(errOrphan, o.request.Owner)
	case s.rnd.IntN(10) == 0: // the response is lost
	case queued:
		o.ticket, o.asked = held.Ticket, call.sent
	case len(r.Leases) > 0 && o.token == 0:
		o.token, o.deadline = r.Leases[0].Token, call.sent.Add(call.op.TTL)
	case call.op.Kind == Extend && r.Err == nil && call.sent.Add(call.op.TTL).After(o.deadline):
		o.deadline = call.sent.Add(call.op.TTL)
	}
}

func (s *schedule) checkTokens(leases []driver.Lease) {
	slices.SortStableFunc(leases, func(a, b driver.Lease) int { return int(a.Token - b.Token) })
	for _, l := range leases {
		if s.seen[l] {
			continue
		}
		if l.Token <= s.lastToken[l.Key] {
			s.fail(errToken, l.Owner)
		}
		s.seen[l], s.lastToken[l.Key] = true, l.Token
	}
}

// checkHolders checks the owners that rely on a lease now.
func (s *schedule) checkHolders() {
	holders := make(map[string][]driver.Mode)
	for _, o := range s.clients {
		if o == nil || o.gaveUp || !o.deadline.After(s.now) {
			continue
		}
		key := o.request.Key
		info := s.replicas[s.leader].Query(Query{Prefix: key, Exact: true, Limit: 1})
		if len(info) == 0 || !slices.ContainsFunc(info[0].Holders, func(h driver.HolderInfo) bool { return h.Token == o.token }) {
			s.fail(errEarlyLoss, o.request.Owner)
		}
		holders[key] = append(holders[key], o.request.Mode)
		if len(holders[key]) > o.request.Limit && slices.Contains(holders[key], driver.Exclusive) {
			s.fail(errOverlap, o.request.Owner)
		}
	}
}
