package tasks_test

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm/tests/servers"
)

const paymentGuide = "payment.md"

// The steps that the tests of removed protections use.
const (
	paymentCharged      = "after the call"
	paymentBeforeCommit = "before the record commits"
)

// paymentSteps are the places at which a worker meets a fault. Each is just before its text.
var paymentSteps = []struct{ name, text string }{
	{"after the lock", "// 1. Store the intent"},
	{"before the intent commits", "return tx.QueryRow("},
	{"after the intent", "// 2. Call the provider"},
	{"after the search", "var made Charge"},
	{paymentInCall, ""},
	{paymentCharged, "// 3. Record the charge"},
	{paymentBeforeCommit, "return err\n\t})\n\tif err != nil {\n\t\treturn err\n\t}\n\tfmt.Printf"},
	{"after the record", `fmt.Printf("order %s is paid by`},
}

// paymentWithSteps makes the program report each step to the provider, which can stop it there.
func paymentWithSteps(t *testing.T, source string) string {
	for _, step := range paymentSteps {
		if step.text != "" {
			source = edit(t, source, step.text, fmt.Sprintf("step(%q)\n%s", step.name, step.text))
		}
	}
	return source + `
func step(name string) {
	if resp, err := http.Get(os.Getenv("PROVIDER_URL") + "/step?name=" + url.QueryEscape(name)); err == nil {
		resp.Body.Close()
	}
}`
}

// paymentOrder is one order, with a provider of its own.
type paymentOrder struct {
	t        *testing.T
	id       string
	program  string
	db       *servers.Postgres
	provider *paymentProvider
}

// worker starts the program, which reaches the database at addr.
func (o *paymentOrder) worker(addr string) *process {
	url := "postgres://shop@" + addr + "/shop?application_name=" + o.id
	return start(o.t, []string{"DATABASE_URL=" + url, "PROVIDER_URL=" + o.provider.url}, o.program, o.id, "1999")
}

// stoppedWorker returns a worker that has reached the provider's step.
func (o *paymentOrder) stoppedWorker(addr string) *process {
	p := o.worker(addr)
	eventually(o.t, "the worker is "+o.provider.step, o.provider.gate.reached.Load)
	return p
}

func (o *paymentOrder) succeeds(p *process) {
	o.t.Helper()
	if code := p.wait(); code != 0 {
		o.t.Fatalf("the worker exited with %d", code)
	}
}

// takeOver has another worker finish the order. A call in progress lasts until that has got 409.
func (o *paymentOrder) takeOver() {
	second := o.worker(o.db.Addr())
	if o.provider.step == paymentInCall {
		eventually(o.t, "the second worker gets 409", func() bool { return o.provider.conflicts.Load() > 0 })
		o.provider.gate.open()
	}
	o.succeeds(second)
}

func (o *paymentOrder) exists(from string) bool {
	return len(o.db.MustDo("shop", "SELECT 1 FROM "+from)) > 0
}

// expect checks the task's result, once no transaction of the order's workers can commit.
func (o *paymentOrder) expect(charges, records int) {
	o.t.Helper()
	eventually(o.t, "the workers' sessions end", func() bool { return !o.exists("pg_stat_activity WHERE application_name = '" + o.id + "'") })
	charged := o.provider.charged()
	recorded := o.db.MustDo("shop", "SELECT charge_id, cents FROM ledger WHERE order_id = '"+o.id+"'")
	if len(charged) != charges || len(recorded) != records {
		o.t.Fatalf("charged %v and recorded %v, want %d and %d", charged, recorded, charges, records)
	}
	if charges == 1 && (charged[0][1] != "1999" || !slices.Equal(charged[0], recorded[0])) {
		o.t.Errorf("charged %v, but recorded %v", charged, recorded)
	}
}

// A paymentFault happens to the first worker of an order, at the provider's step.
type paymentFault func(*paymentOrder)

func paymentKill(o *paymentOrder) {
	o.stoppedWorker(o.db.Addr()).kill()
	o.takeOver()
}

func paymentKillForADay(o *paymentOrder) {
	o.stoppedWorker(o.db.Addr()).kill()
	o.provider.nextDay()
	o.takeOver()
}

func paymentPause(o *paymentOrder) { paymentPauseUntil(o, func() {}) }

func paymentPauseForADay(o *paymentOrder) { paymentPauseUntil(o, o.provider.nextDay) }

func paymentPauseUntil(o *paymentOrder, later func()) {
	first := o.stoppedWorker(o.db.Addr())
	first.pause()
	o.takeOver()
	later()
	o.provider.gate.open()
	first.resume()
	o.succeeds(first)
}

// paymentCutOff lets the worker go on without the database. What it sends arrives late.
func paymentCutOff(o *paymentOrder) {
	proxy := servers.StartProxy(o.t, o.db.Addr())
	first := o.stoppedWorker(proxy.Addr())
	proxy.Blackhole()
	proxy.RefuseNew()
	if o.provider.step != paymentInCall {
		o.provider.gate.open()
	}
	o.takeOver()
	proxy.Resume()
	o.succeeds(first)
}

// paymentRival starts a second worker while the first one is only slow.
func paymentRival(o *paymentOrder) {
	first := o.stoppedWorker(o.db.Addr())
	second := o.worker(o.db.Addr())
	eventually(o.t, "the second worker waits or ends", func() bool {
		return second.exited() || o.exists("dlm.tickets WHERE key = 'payment:"+o.id+"'")
	})
	o.provider.gate.open()
	o.succeeds(first)
	o.succeeds(second)
}

func TestPayment(t *testing.T) {
	t.Parallel()
	db := servers.StartPostgres(t, &servers.PostgresConfig{Settings: []string{"max_connections=500"}})
	db.MustDo("postgres", "CREATE DATABASE shop")
	db.MustDo("shop", "CREATE ROLE shop LOGIN")
	setup := edit(t, block(t, paymentGuide, "sh", "dlm schema"), "admin@db", "postgres@"+db.Addr())
	if start(t, nil, "sh", "-ec", setup).wait() != 0 {
		t.Fatal("the setup failed")
	}
	db.MustDo("shop", block(t, paymentGuide, "sql", "CREATE TABLE"))
	page := block(t, paymentGuide, "go", "func main")
	stepped := paymentWithSteps(t, page)

	// The cases mostly wait for a lock to expire, so all run at once, whatever -parallel says.
	var cases sync.WaitGroup
	defer cases.Wait()
	var orders atomic.Int32
	run := func(name, source, step string, test func(*paymentOrder)) {
		cases.Go(func() {
			t.Run(name, func(t *testing.T) {
				id := fmt.Sprint(orders.Add(1))
				test(&paymentOrder{t: t, id: id, program: buildGo(t, source), db: db, provider: startPaymentProvider(t, step)})
			})
		})
	}

	run("unchanged", page, paymentInCall, paymentUnchanged)
	run("lost response", page, "", func(o *paymentOrder) {
		o.provider.loseResponse.Store(true)
		o.succeeds(o.worker(db.Addr()))
		o.expect(1, 1)
	})
	for _, status := range []int32{202, 408, 425, 429, 499, 500, 504} {
		run(fmt.Sprint("charged, but responded ", status), page, "", func(o *paymentOrder) {
			o.provider.failWith.Store(status)
			o.succeeds(o.worker(db.Addr()))
			o.expect(1, 1)
		})
	}
	run("another amount", page, "", func(o *paymentOrder) {
		db.MustDo("shop", "INSERT INTO payment_intents VALUES ('"+o.id+"', 199900, 'key')")
		if p := o.worker(db.Addr()); p.wait() != 1 || !strings.Contains(p.output(), "199900") {
			o.t.Error("the worker did not report the earlier amount")
		}
		o.expect(0, 0)
	})
	run("declined", page, "", func(o *paymentOrder) {
		o.provider.decline.Store(true)
		if p := o.worker(db.Addr()); p.wait() != 1 || !strings.Contains(p.output(), "402") {
			o.t.Error("the worker did not report the refusal")
		}
		o.expect(0, 0)
	})
	for name, fault := range map[string]paymentFault{
		"killed": paymentKill, "killed for a day": paymentKillForADay, "paused": paymentPause,
		"paused for a day": paymentPauseForADay, "cut off": paymentCutOff, "slow": paymentRival,
	} {
		for _, step := range paymentSteps {
			run(name+"/"+step.name, stepped, step.name, func(o *paymentOrder) {
				fault(o)
				o.expect(1, 1)
			})
		}
	}

	for _, c := range []struct {
		name             string
		edits            []string
		fault            paymentFault
		step             string
		charges, records int
	}{
		{"key", []string{`req.Header.Set("Idempotency-Key", key)`, ""}, paymentKill, paymentCharged, 2, 1},
		{"search", []string{"len(earlier) > 0", "false"}, paymentKillForADay, paymentCharged, 2, 1},
		{"fence", []string{
			"guard.Do(ctx, pool, lock.Key, lock.Token,", "pgx.BeginFunc(ctx, pool,",
			"lock := dlm.LockFromContext(ctx)", "",
		}, paymentCutOff, paymentBeforeCommit, 1, 2},
		{"lock", []string{
			`dlm.WithDistributedLock(ctx, locks, "payment:"+order, 10*time.Second,`, "func(f func(context.Context) error) error { return f(ctx) }(",
			"dlm.LockFromContext(ctx)", `&dlm.Lock{Key: "payment:" + order, Token: 1}`,
		}, paymentRival, paymentCharged, 1, 2},
	} {
		run("fails without the "+c.name, edit(t, stepped, c.edits...), c.step, func(o *paymentOrder) {
			c.fault(o)
			o.expect(c.charges, c.records)
		})
	}
}

// paymentUnchanged has a call outlast the TTL while another worker waits.
func paymentUnchanged(o *paymentOrder) {
	first := o.stoppedWorker(o.db.Addr())
	second := o.worker(o.db.Addr())
	time.Sleep(12 * time.Second)
	o.provider.gate.open()
	o.succeeds(first)
	o.succeeds(second)
	o.expect(1, 1)
	want := edit(o.t, block(o.t, paymentGuide, "text", "already paid"), "42", o.id)
	if got := first.output() + second.output(); got != want {
		o.t.Errorf("the workers printed\n%swant\n%s", got, want)
	}
}
