package cmd_test

import (
	"net"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

func TestDefaultConnectTimeout(t *testing.T) {
	t.Parallel()
	for scheme, cause := range map[string]string{"redis": "does not respond", "rediss": "TLS handshake with"} {
		t.Run(scheme, func(t *testing.T) {
			t.Parallel()
			r := servers.StartRedis(t, nil)
			if scheme == "redis" {
				r.Pause()
			}
			s := store{url: scheme + "://" + r.Addr(), defaultTimeout: true}
			msg := s.fails(t, 69, cause, "run", "--no-wait", "k", "--", "true")
			if !strings.Contains(msg, "redis at "+r.Addr()+" timed out after 5s") {
				t.Errorf("got %s", msg)
			}
		})
	}
}

// silentAddr returns the address of a server that never responds.
func silentAddr(t *testing.T) string {
	t.Helper()
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l.Addr().String()
}

func TestDefaultConnectTimeoutAllowsFailover(t *testing.T) {
	t.Parallel()
	healthy := servers.StartConsul(t, nil).Addr()
	s := store{url: "consul://" + silentAddr(t) + "," + healthy, defaultTimeout: true}
	s.run(t, 0, "run", "k", "true")
}

func TestSilentServer(t *testing.T) {
	t.Parallel()
	addr := silentAddr(t)
	for _, form := range []string{"redis://*", "etcd://*", "etcd://u:p@*", "consul://*", "zk://*", "postgres://*/d"} {
		t.Run(form, func(t *testing.T) {
			t.Parallel()
			s := store{url: strings.Replace(form, "*", addr, 1)}
			run, ls := s.start(t, "run", "--connect-timeout=0.2", "k", "true"), s.start(t, "ls", "--connect-timeout=0.2")
			if !strings.Contains(form, "@") { // authentication fails before doctor can check anything
				// The timeout must outlast opening the client, or the exit code is 69.
				if out := s.run(t, 78, "doctor", "--connect-timeout=4"); !strings.Contains(out, addr) {
					t.Errorf("doctor says %s", out)
				}
			}
			run.says(addr + " timed out after 200ms")
			run.expect(69)
			ls.says(addr)
			ls.expect(69)
		})
	}
}
