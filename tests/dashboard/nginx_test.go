package dashboard_test

import (
	"fmt"
	"time"

	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/servers"
)

// proxyName resolves to 127.0.0.1 in the browser, which sends it no Sec-Fetch-Site
// header over plain HTTP.
const proxyName = "locks.test"

func behindNginx(b browser) {
	node := b.serveRaft("--ui-allow-force", "--clients-file", daemontest.File(b, daemontest.Client("ops", "permissions: [acquire, read, force]")))
	proxy := servers.StartNginx(b, fmt.Sprintf(`server { listen LISTEN;
		location /stripped/ { proxy_pass %s/; }
		location /kept/ { proxy_pass %[1]s; } }`, node.url))
	m := b.manager("dlm://"+node.addr+"?token=ops&timeout=30s", "worker")
	for _, path := range []string{"/stripped", "/kept"} {
		b.Acquire(m, "report"+path, time.Hour)
		b.open(fmt.Sprintf("http://%s:%d%s", proxyName, proxy.Port(), path))
		b.await("#sign-in", "bearer token")
		b.want("location.pathname", path+"/ui/")
		b.press("ops" + enter)
		b.await("#locks-table tbody tr:only-child", "report"+path)
		b.click("#locks-table a")
		b.await("#holders-table", "worker")
		b.click("#holders-table button")
		b.click("#confirm-release")
		b.await("#notice", "Released the lock")
		b.click("#sign-out")
	}
}
