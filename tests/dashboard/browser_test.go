package dashboard_test

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/servers"
)

const (
	markupKey   = "<img src=x onerror=alert(1)>"
	markupLabel = "<script>alert(2)</script>"
)

// The cases share one browser, because it is slow to start.
func TestBrowser(t *testing.T) {
	shared := newFixture(t).browser()
	run := func(name string, test func(browser)) {
		t.Run(name, func(t *testing.T) {
			b := shared
			b.T = t
			defer func() {
				if b.checkConsole(); t.Failed() {
					t.Log(b.eval("document.body.innerText"))
				}
				b.open("about:blank")
			}()
			test(b)
		})
	}
	run("WaiterAndForcedRelease", waiterAndForcedRelease)
	run("PagingAndOutage", pagingAndOutage)
	run("DaemonSignIn", daemonSignIn)
	run("BehindNginx", behindNginx)
	run("KeyTimeline", keyTimeline)
	run("HistoryPage", historyPage)
	run("PoolsAndShards", poolsAndShards)
	run("OneSourceFails", oneSourceFails)
	run("LongAndHostileText", longAndHostileText)
}

func waiterAndForcedRelease(b browser) {
	store := "redis://" + servers.StartRedis(b, nil).Addr()
	ui := b.serve("ui", "--backend", store, "--allow-force")
	b.open(ui.url)
	b.await("#view", "No locks are held")
	b.eval("window.notReloaded = true")

	first := b.Acquire(b.manager(store, markupLabel), markupKey, time.Hour)
	waiter := b.AcquireAsync(b.manager(store, "worker-2"), markupKey, time.Hour)
	b.await("#locks-table", "1 waiting")
	b.await("#locks-table", markupKey)
	b.await("#locks-table", markupLabel)
	b.press("/" + tab + tab + enter)
	b.await("h1", markupKey)
	b.await("#queue-table", "worker-2")

	b.press(tab + enter)
	b.await("dialog", markupKey)
	b.await("dialog", fmt.Sprint(first.Token))
	b.want("document.activeElement.innerText", "Cancel")
	b.want("document.querySelectorAll('main img, dialog img, body script').length", "0")
	b.checkLayout("confirm")
	b.press(escape)
	b.Must(first.Extend(b.Ctx(), time.Hour))
	b.press(enter + tab + enter)
	b.await("#notice", "Released the lock")
	second := b.Await(waiter, "the hand-over")
	daemontest.WantError(b, first.Release(b.Ctx()), dlm.ErrLost)
	ui.log.Await(b, fmt.Sprintf(`action=force-release .*result=ok via=dashboard .*%d`, first.Token))
	b.await("#holders-table", "worker-2")
	b.await("#samples-table", fmt.Sprint(first.Token))
	b.await("#timeline", "There is no journal")

	// The key changes hands while the dialog is open.
	b.click("#holders-table button")
	b.Release(second)
	third := b.Acquire(b.manager(store, "worker-3"), markupKey, time.Hour)
	b.await("#holders-table", "worker-3")
	b.click("#confirm-release")
	b.await("#notice", "Nothing was released")
	b.click("#theme")
	b.want("getComputedStyle(document.body).colorScheme", "dark")
	b.checkLayout("key-dark")
	b.Release(third)
	b.want("window.notReloaded", "true")

	// The CSP is in force.
	b.checkConsole()
	b.want("(() => { try { document.createElement('p').innerHTML = 'x' } catch (e) { return e.name } })()", "TypeError")
	b.Until("the violation is logged", func() bool { return len(b.consoleErrors()) > 0 })
}

func pagingAndOutage(b browser) {
	redis := servers.StartRedis(b, nil)
	m, proxy := b.manager("redis://"+redis.Addr(), "worker"), servers.StartProxy(b, redis.Addr())
	for i := range 60 {
		b.Acquire(m, fmt.Sprintf("%02d/a+b#?\u202e", i), time.Hour)
	}
	ui := b.serve("ui", "--backend", "redis://"+proxy.Addr())
	b.open(ui.url + "/ui/#doctor")
	b.await("#findings-table", "eviction")
	b.checkLayout("doctor")
	b.click("nav a")
	b.await("#view", "Page 1 of 2")
	b.click("[data-id=Next]")
	b.await("#view", "Page 2 of 2")
	b.want("document.querySelectorAll('tbody tr').length", "10")
	b.press("/07/A")
	b.await("#locks-table tbody tr:only-child", `07/a+b#?\u{202e}`)
	b.click("#locks-table a")
	b.await("#holders-table", "worker")
	b.want("document.querySelectorAll('#view button').length", "0")

	proxy.Refuse()
	b.await("#state", "Store unreachable")
	b.await(".stale #holders-table", "worker")
	b.checkLayout("outage")
	proxy.Resume()
	b.await("#state", "Live")
	b.want("document.getElementById('problem').checkVisibility()", "false")

	b.Must(ui.Process.Signal(syscall.SIGTERM))
	b.await("#state", "Disconnected")
}

func daemonSignIn(b browser) {
	clients := daemontest.Client("app") + daemontest.Client("team", "prefixes: [team/]")
	node := b.serveRaft("--clients-file", daemontest.File(b, clients))
	m := b.manager("dlm://"+node.addr+"?token=app&timeout=30s", "worker")
	b.Acquire(m, "team/report", time.Hour)
	b.Acquire(m, "private/report", time.Hour)

	b.open(node.url)
	b.await("#sign-in", "bearer token")
	b.press("bad" + enter)
	b.await("#problem", "unknown bearer token")
	b.checkLayout("sign-in")
	b.press("team" + enter)
	b.await("#locks-table tbody tr:only-child", "team/report")
	b.await("#locks-table", "worker@app")
	b.click("a[href='#history']")
	b.awaitRow("#history-table", "team/report", "worker@app", "held")
	b.awaitRows("#history-table", 1)
	b.click("a[href='#cluster']")
	b.await("#members-table", "n1")
	b.await("#members-table", "leader")
	b.checkLayout("cluster")
	b.click("#sign-out")
	b.await("#state", "Signed out")
	b.want("document.getElementById('view').innerText", "")
}
