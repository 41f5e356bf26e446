package drivertest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/internal/testskip"
)

// opBytes is how many bytes stand for one operation.
const opBytes = 3

// Operations runs a few hundred random operations in sequence, and compares each
// response with a model of the contract. The same seed gives the same operations. It
// accepts any response that the contract allows. At most twice, it waits for all
// grants and tickets to expire.
//
// If something may have expired during a slow call, it empties the store and starts again.
// In the third run it logs such a call as "not checked", and continues after it.
func Operations(t *testing.T, seed uint64, open func(t *testing.T) *Harness) {
	t.Helper()
	count := longtest.Pick(200, 400)
	rnd := rand.New(rand.NewPCG(seed, 0))
	script := make([]byte, count*opBytes)
	for i := range script {
		script[i] = byte(rnd.Uint32())
	}
	if err := operate(t, open(t), script); err != nil {
		t.Errorf("seed %d: %v", seed, err)
	}
}

// operate runs the operations that a byte string stands for.
func operate(t testing.TB, h *Harness, script []byte) error {
	e := newEnv(t, h)
	o := newOperator(e)
	err := e.protect(func() { o.play(script, maxRuns) })
	if err != nil {
		err = fmt.Errorf("%w\nafter:\n%s", err, strings.Join(o.log, "\n"))
	}
	return errors.Join(err, e.finish())
}

// operator applies operations to a store and to a model.
type operator struct {
	*env
	model   *model
	start   time.Time
	clients []*client
	leases  map[string]known // what each owner knows of each key
	steps   int              // how often time has passed
	slowest time.Duration    // the longest call, by which the model's clock may be wrong
	horizon time.Duration    // the first expiry that the current call could run into
	overran bool             // a call ended after its horizon
	log     []string
}

// known is the last grant that an owner saw.
type known struct {
	lease  driver.Lease
	number int // in the model
}

const (
	opOwners = 5
	opMargin = 150 * time.Millisecond
	// maxSteps bounds how often time passes where that takes time.
	maxSteps = 2
)

func newOperator(e *env) *operator {
	o := &operator{env: e, start: time.Now(), leases: make(map[string]known)}
	life := e.ticketLife()
	if life == 0 {
		life = 1000 * time.Hour // tickets of a living session do not lapse
	}
	o.model = newModel(life)
	for range 3 {
		o.clients = append(o.clients, e.open())
	}
	return o
}

// play runs a script until it has checked every response, at most runs times.
func (o *operator) play(script []byte, runs int) {
	o.steps = 0
	for op := script; len(op) >= opBytes; op = op[opBytes:] {
		err := o.protect(func() { o.step(op[0], op[1], op[2]) })
		o.took()
		if !o.overran {
			if err != nil {
				panic(failure{err})
			}
			continue
		}
		reason := fmt.Sprintf("a grant or ticket may have expired during the call at %v", o.model.now)
		o.reset()
		if runs > 1 {
			o.t.Logf("repeating the operations: %s", reason)
			o.play(script, runs-1)
			return
		}
		testskip.NotChecked(o.t, reason)
	}
}

// tick brings the model's clock up to date, after waiting until nothing is
// about to end. Where time is exact there is no doubt.
func (o *operator) tick() {
	o.model.now = time.Since(o.start)
	if o.h.virtual {
		return
	}
	for {
		until := o.model.doubt(opMargin, opMargin+o.slowest+o.h.Overrun)
		if until == 0 {
			o.horizon = o.model.nextExpiry(o.model.now + min(o.ttl(0), o.model.life))
			return
		}
		sleepUntil(o.start.Add(until))
		o.model.now = time.Since(o.start)
	}
}

// took records the duration of the calls since the last tick, and whether something
// expired during them. A call that hung is a failure, not a slow call.
func (o *operator) took() {
	now := time.Since(o.start)
	if busy := now - o.model.now; busy < o.patience && !o.h.virtual {
		o.slowest = max(o.slowest, busy)
		o.overran = o.overran || now >= o.horizon-drift(o.ttl(0))
	}
}

// reset empties the store and the model. It follows a call during which something
// expired, because the model cannot tell which of the two came first.
func (o *operator) reset() {
	for key := range o.model.keys {
		for n := range opOwners {
			o.clients[n%len(o.clients)].withdraw(key, fmt.Sprintf("o%d", n))
		}
	}
	o.model, o.overran = newModel(o.model.life), false
	clear(o.leases)
}

// step runs one operation. The bytes select its kind, its owner and key, and its
// arguments.
func (o *operator) step(what, who, detail byte) {
	owner := fmt.Sprintf("o%d", int(who)%opOwners)
	key := o.keyFor(int(who) / opOwners)
	cl := o.clients[int(detail)%len(o.clients)]
	if o.bySession() {
		cl = o.clients[int(who)%opOwners%len(o.clients)] // an owner belongs to a session
	}
	o.tick()
	switch what % 20 {
	case 0, 1, 2, 3, 4, 5:
		o.acquire(cl, key, owner, detail, 0)
	case 6, 7:
		o.extend(cl, key, owner, detail)
	case 8, 9, 10:
		o.release(cl, key, owner)
	case 11:
		o.withdraw(cl, key, owner)
	case 12:
		o.force(cl, key, owner, detail)
	case 13:
		o.reopen(int(detail) % len(o.clients))
	case 14:
		o.downgrade(cl, key, owner)
	case 15, 16:
		o.acquireAll(int(who), detail)
	case 17:
		if o.props.Resize {
			o.acquire(cl, "permits", owner, detail|1, 2+int(detail/2)%2)
			key = "permits"
		}
	default:
		o.pause(detail)
		o.tick()
	}
	o.took()
	o.tick()
	o.compare(o.clients[0], key)
}

// keyFor gives one of three keys: an exclusive one, one with readers, and one
// with permits.
func (o *operator) keyFor(n int) string {
	switch n % 3 {
	case 1:
		if o.props.SharedMode {
			return "shared"
		}
	case 2:
		if o.props.Permits {
			return "permits"
		}
	}
	return "exclusive"
}

// party is an owner's, if the store looks for deadlocks. One of the owners has none.
func (o *operator) party(owner string) string {
	if !o.props.Deadlocks || owner == "o4" {
		return ""
	}
	return "party " + owner
}

func (o *operator) note(format string, args ...any) {
	o.log = append(o.log, fmt.Sprintf("%10v  ", o.model.now)+fmt.Sprintf(format, args...))
	o.log = o.log[max(0, len(o.log)-30):]
}

// bySession reports whether grants or tickets last as long as a session. In real
// time, such a run lets nothing expire.
func (o *operator) bySession() bool { return o.props.SessionLeases || o.props.LivenessWindow == 0 }

// ttl is a TTL that outlasts the tickets. Where time is exact, it may also be
// shorter than they are.
func (o *operator) ttl(detail byte) time.Duration {
	ttl := max(2*time.Second, 10*max(o.h.unit(), o.props.MinTTL), o.props.LivenessWindow)
	switch {
	case o.h.virtual:
		// Nothing ends at the very moment of an operation: operations come at
		// whole milliseconds.
		ttl = time.Duration(1+int(detail)*int(detail)/8)*time.Millisecond + time.Microsecond
	case o.bySession():
		ttl = time.Hour // the model's grants must not expire, as the store's do not
	}
	return ttl
}

// acquire calls Acquire, or Resize if from is not 0.
func (o *operator) acquire(cl *client, key, owner string, detail byte, from int) {
	req := driver.Request{Key: key, Owner: owner, TTL: o.ttl(detail), Limit: 1, Enqueue: detail%4 != 0}
	// What an owner does with a key does not change.
	switch key {
	case "shared":
		if owner < "o3" {
			req.Mode = driver.Shared
		}
	case "permits":
		req.Limit = 2
		if owner == "o4" {
			req.Limit = 3
		}
	}
	req.Party = o.party(owner)
	if o.model.at(key).ticket(owner) != nil {
		req.Enqueue = true
	}
	settled := o.model.settled(key)
	var want modelAnswer
	var lease driver.Lease
	var err error
	if from == 0 {
		want = o.model.acquire(req)
		lease, err = cl.acquire(req)
	} else {
		want = o.model.resize(req, from)
		lease, err = cl.resize(req, from)
	}
	o.note("acquire %s by %s, %v, limit %d for %d, ttl %v, enqueue %v: token %d, %v; model %+v",
		key, owner, req.Mode, req.Limit, from, req.TTL, req.Enqueue, lease.Token, err, want)

	held, refused := errors.AsType[*driver.HeldError](err)
	limit, mismatch := errors.AsType[*driver.LimitError](err)
	switch {
	case want.granted != 0:
		if err != nil {
			o.fatalf("refused: %w", err)
		}
		k := known{lease, want.granted}
		if before := o.leases[key+owner]; before.number == k.number && before.lease.Token != lease.Token {
			o.fatalf("the token changed from %d to %d", before.lease.Token, lease.Token)
		}
		o.leases[key+owner] = k
	case want.invalid:
		if !errors.Is(err, driver.ErrInvalid) {
			o.fatalf("%v, want an error that matches ErrInvalid", err)
		}
	case want.limit != 0:
		if !mismatch || limit.Have != want.limit || limit.Want != req.Limit {
			o.fatalf("%v, want a LimitError: have %d, want %d", err, want.limit, req.Limit)
		}
	case want.deadlock:
		if deadlock, ok := errors.AsType[*driver.DeadlockError](err); !ok || len(deadlock.Circle) < 2 || deadlock.Circle[0].Owner != owner {
			o.fatalf("%v, want a DeadlockError", err)
		}
	case !refused:
		o.fatalf("%v, want a HeldError", err)
	default:
		if o.props.FairQueue && (o.h.virtual || settled && o.model.settled(key)) && held.Position != want.position {
			o.fatalf("queue position is %d, want %d", held.Position, want.position)
		}
		if held.Holder != "" && o.model.at(key).grant(held.Holder) == nil {
			o.fatalf("the refusal names %q, which does not hold the key", held.Holder)
		}
	}
}

// reason checks the reason of a LostError, if the contract determines it.
func (o *operator) reason(err error, key string) {
	lost, ok := errors.AsType[*driver.LostError](err)
	if !ok {
		o.fatalf("%v, want a LostError", err)
	}
	// The nodes of a quorum may disagree on the current holder.
	if !o.h.virtual && (!o.props.FairQueue || !o.model.settled(key)) {
		return
	}
	want := driver.ReasonGone
	if len(o.model.at(key).grants) > 0 {
		want = driver.ReasonTaken
	}
	if lost.Reason != want && lost.Reason != driver.ReasonExpired {
		o.fatalf("reason %q, want %q", lost.Reason, want)
	}
}

// acquireAll asks for two keys, as two owners of one session.
func (o *operator) acquireAll(who int, detail byte) {
	if !o.props.MultiAcquire {
		return
	}
	pair := [][2]string{{"o0", "o3"}, {"o1", "o4"}}[who%2]
	cl := o.clients[who%2]
	second := "shared"
	if !o.props.SharedMode {
		second = "other"
	}
	reqs := []driver.Request{
		{Key: "exclusive", Owner: pair[0], TTL: o.ttl(detail), Limit: 1, Party: o.party(pair[0])},
		{Key: second, Owner: pair[1], TTL: o.ttl(detail), Limit: 1, Party: o.party(pair[1])},
	}
	if detail%2 == 1 {
		slices.Reverse(reqs)
	}
	for _, req := range reqs {
		k := o.model.at(req.Key)
		// The store may still list the owner of an unconfirmed hand-over as a waiter,
		// because AcquireAll need not serve queues.
		unaware := k.grant(req.Owner) != nil && !k.grant(req.Owner).confirmed && !o.h.virtual
		if unaware || k.ticket(req.Owner) != nil {
			return // package dlm never calls AcquireAll for a waiting owner
		}
	}
	leases, err := cl.acquireAll(reqs...)
	if errors.Is(err, errors.ErrUnsupported) && o.h.Together != nil {
		return // the store cannot grant these two keys in one step
	}
	want, refused := o.model.acquireAll(reqs)
	o.note("acquire %q for %q and %q for %q: %+v, %v; model %+v, %+v", reqs[0].Key, reqs[0].Owner, reqs[1].Key, reqs[1].Owner, leases, err, want, refused)
	if len(refused) == 0 {
		if err != nil {
			o.fatalf("refused: %w", err)
		}
		for i, req := range reqs {
			k := known{leases[i], want[i].granted}
			if before := o.leases[req.Key+req.Owner]; before.number == k.number && before.lease.Token != k.lease.Token {
				o.fatalf("the token changed from %d to %d", before.lease.Token, k.lease.Token)
			}
			o.leases[req.Key+req.Owner] = k
		}
	} else if !o.refusal(err, reqs, refused) {
		o.fatalf("AcquireAll: %v, want an error for one of the unavailable keys", err)
	}
	o.compare(o.clients[0], reqs[0].Key)
	o.compare(o.clients[0], reqs[1].Key)
}

// refusal says whether an error is the refusal of one of the requests.
func (o *operator) refusal(err error, reqs []driver.Request, refused map[int]modelAnswer) bool {
	held, isHeld := errors.AsType[*driver.HeldError](err)
	limit, isLimit := errors.AsType[*driver.LimitError](err)
	for i, why := range refused {
		switch {
		case why.limit != 0:
			if isLimit && limit.Key == reqs[i].Key && limit.Have == why.limit {
				return true
			}
		case why.invalid:
			if errors.Is(err, driver.ErrInvalid) && !isLimit {
				return true
			}
		case isHeld && held.Key == reqs[i].Key:
			return true
		}
	}
	return false
}

func (o *operator) downgrade(cl *client, key, owner string) {
	if !o.props.Downgrade || key == "permits" {
		return
	}
	k, ok := o.leases[key+owner]
	if !ok {
		k.lease = driver.Lease{Key: key, Owner: owner, Token: 1 << 50}
	}
	want := o.model.downgrade(key, owner, k.number)
	err := cl.downgrade(k.lease)
	o.note("downgrade %s by %s, token %d: %v; model %v", key, owner, k.lease.Token, err, want)
	if want && err != nil {
		o.fatalf("not downgraded: %w", err)
	}
	if !want {
		o.reason(err, key)
	}
}

func (o *operator) extend(cl *client, key, owner string, detail byte) {
	k, ok := o.leases[key+owner]
	if !ok {
		k.lease = driver.Lease{Key: key, Owner: owner, Token: 1 << 50}
	}
	ttl := o.ttl(detail)
	want := o.model.extend(key, owner, k.number, ttl)
	_, err := cl.extend(k.lease, ttl)
	o.note("extend %s by %s, token %d, ttl %v: %v; model %v", key, owner, k.lease.Token, ttl, err, want)
	if want && err != nil {
		o.fatalf("not renewed: %w", err)
	}
	if !want {
		o.reason(err, key)
	}
}

func (o *operator) release(cl *client, key, owner string) {
	k, ok := o.leases[key+owner]
	if !ok {
		k.lease = driver.Lease{Key: key, Owner: owner, Token: 1 << 50}
	}
	want := o.model.release(key, owner, k.number)
	err := cl.release(k.lease)
	o.note("release %s by %s, token %d: %v; model %v", key, owner, k.lease.Token, err, want)
	if want && err != nil {
		o.fatalf("not released: %w", err)
	}
	if !want {
		o.reason(err, key)
	}
}

func (o *operator) withdraw(cl *client, key, owner string) {
	o.model.withdraw(key, owner)
	err := cl.release(driver.Lease{Key: key, Owner: owner})
	o.note("withdraw from %s by %s: %v", key, owner, err)
	if err != nil {
		o.fatalf("not withdrawn: %w", err)
	}
}

func (o *operator) force(cl *client, key, owner string, detail byte) {
	f, ok := driver.As[driver.Forcer](cl.backend)
	if !ok || !o.h.virtual && !o.model.settled(key) {
		return
	}
	var token int64
	number := 0
	if k := o.leases[key+owner]; detail%2 == 0 {
		if k.number == 0 {
			return
		}
		token, number = k.lease.Token, k.number
	}
	want := o.model.force(key, number)
	removed, err := f.ForceRelease(o.within(o.patience), key, token)
	o.note("force %s, token %d: %+v, %v; model %v", key, token, removed, err, want)
	if err != nil {
		o.fatalf("not released by force: %w", err)
	}
	var owners []string
	for _, info := range removed {
		owners = append(owners, info.Owner)
	}
	if !slices.Equal(owners, want) {
		o.fatalf("removed %q, want %q", owners, want)
	}
}

// reopen replaces a client by another one.
func (o *operator) reopen(n int) {
	if o.bySession() {
		return // its grants would go with it
	}
	o.note("client %d is replaced", n)
	if err := o.clients[n].backend.Close(); err != nil {
		o.fatalf("Close: %w", err)
	}
	o.clients[n] = o.open()
}

// pause lets time pass.
func (o *operator) pause(detail byte) {
	if o.h.virtual {
		d := time.Duration(1+int(detail)*int(detail)/16) * time.Millisecond
		time.Sleep(d)
		o.note("%v pass", d)
		return
	}
	if o.steps == maxSteps || detail > 8 || o.bySession() {
		return
	}
	o.steps++
	o.note("everything ends")
	// In the store a grant may begin as late as the call for it ended.
	sleepUntil(o.start.Add(o.model.end() + opMargin + o.slowest + o.h.Overrun + 1))
}

// compare checks what the store says of a key.
func (o *operator) compare(cl *client, key string) {
	info, ok := cl.inspect(key)
	if !ok {
		return
	}
	k := o.model.at(key)
	var want, got []string
	for _, g := range k.grants {
		want = append(want, g.owner)
	}
	if o.h.virtual {
		want = append(want, "|")
	}
	for _, t := range o.model.live(k) {
		want = append(want, t.owner)
	}
	for i, h := range info.Holders {
		got = append(got, h.Owner)
		if o.h.virtual && i < len(k.grants) && h.Remaining != k.grants[i].expires-o.model.now {
			o.fatalf("%q has %v left on %q, want %v", h.Owner, h.Remaining, key, k.grants[i].expires-o.model.now)
		}
	}
	if o.h.virtual {
		got = append(got, "|")
	}
	for _, w := range info.Waiters {
		got = append(got, w.Owner)
	}
	// Holders come before waiters, so whether the head of the queue has been
	// given the key or not makes no difference.
	if !o.props.FairQueue {
		slices.Sort(want)
		slices.Sort(got)
	}
	if !slices.Equal(want, got) {
		o.fatalf("the holders and waiters of %q are %q, want %q", key, got, want)
	}
	if limit := o.model.limit(k, ""); o.h.virtual && info.Limit != limit {
		o.fatalf("%q is in use with limit %d, want %d", key, info.Limit, limit)
	}
}
