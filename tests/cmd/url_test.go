package cmd_test

import (
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

func writeFile(t *testing.T, name, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// socketDir returns a directory in which a server that runs as another user can
// create its socket.
func socketDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if err := errors.Join(os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o777|os.ModeSticky)); err != nil {
		t.Fatal(err)
	}
	return dir
}

func withEnv(url string, env ...string) store { return store{url: url, env: env} }

// sameLocks checks that each form queues behind a holder in the first store, and
// then gets the lock.
func sameLocks(t *testing.T, first store, forms ...store) {
	t.Helper()
	holder, _ := first.hold(t, "same")
	for _, form := range forms {
		t.Logf("%q %q", form.url, form.env)
		next := form.queue(t, "same")
		holder.let()
		next.line()
		holder = next
	}
	holder.let()
}

func TestRedisURLForms(t *testing.T) {
	t.Parallel()
	socket, secret := socketDir(t)+"/r.sock", writeFile(t, "secret", "pw\r\n")
	addr := servers.StartRedis(t, &servers.RedisConfig{Args: []string{"--unixsocket", socket, "--requirepass", "pw"}}).Addr()
	sameLocks(t, withEnv("redis://:pw@"+addr+"/2?prefix=a"),
		withEnv("valkey://"+addr+"?db=2&password=pw&protocol=2&pool_size=1&prefix=a "),
		withEnv("unix://"+socket+"?db=2&prefix=a&password_file="+secret),
		withEnv("redis+unix://"+socket+"?db=2&prefix=a", "DLM_REDIS_PASSWORD_FILE="+secret),
	)
}

func TestEtcdURLForms(t *testing.T) {
	t.Parallel()
	addr := servers.StartEtcd(t, nil).Addr()
	sameLocks(t, withEnv("etcd://"+addr+"/app"),
		withEnv("etcd://"+addr+"/app ", "ETCDCTL_USER=u:p", "ETCDCTL_CACERT=/missing"), // meant for another cluster
		withEnv("etcd:///app", "ETCDCTL_ENDPOINTS=http://"+addr),
		withEnv("etcd:///app?socket="+socketTo(t, addr)),
	)
}

func TestConsulURLForms(t *testing.T) {
	t.Parallel()
	c := servers.StartConsul(t, &servers.ConsulConfig{ACL: true})
	s, secret := withEnv("consul://:"+c.Token()+"@"+c.Addr()+"/app"), writeFile(t, "secret", c.Token()+"\n")
	sameLocks(t, s,
		withEnv("consul:///app", "CONSUL_HTTP_ADDR=http://"+c.Addr(), "CONSUL_HTTP_TOKEN="+c.Token()),
		withEnv("consul:///app", "CONSUL_HTTP_ADDR=unix://"+socketTo(t, c.Addr()), "CONSUL_HTTP_TOKEN_FILE="+secret),
		withEnv("consul://"+c.Addr()+"/app?token_file="+secret, "CONSUL_HTTP_TOKEN=other"),
	)
	testCommands(t, s)
}

// socketTo returns a Unix socket that forwards to a test server.
func socketTo(t *testing.T, addr string) string {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "unix", socketDir(t)+"/s")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	forward := func(to, from net.Conn) {
		_, _ = io.Copy(to, from)
		to.Close()
	}
	go func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			if server, err := new(net.Dialer).DialContext(t.Context(), "tcp", addr); err == nil {
				go forward(server, client)
				go forward(client, server)
			}
		}
	}()
	return l.Addr().String()
}
