package servers

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Nginx is a reverse proxy.
type Nginx struct{ daemon }

// StartNginx starts nginx with the given contents of its http block, in which LISTEN
// stands for its address. All else has the default settings, except for paths and a
// single process.
func StartNginx(tb TB, http string) *Nginx {
	tb.Helper()
	bin := "/usr/sbin/nginx" // not on every user's PATH
	if _, err := os.Stat(bin); err != nil {
		bin = command(tb, "nginx")
	}
	n := &Nginx{daemon{tb: tb, what: "nginx", bin: bin}}
	n.argv = func() []string {
		file := filepath.Join(n.dir, "nginx.conf")
		text := fmt.Appendf(nil, `daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {}
http {
access_log access.log;
client_body_temp_path body;
proxy_temp_path proxy;
fastcgi_temp_path fastcgi;
uwsgi_temp_path uwsgi;
scgi_temp_path scgi;
%s
}
`, strings.ReplaceAll(http, "LISTEN", n.Addr()))
		_ = os.WriteFile(file, text, 0o600) // the start fails without it
		_ = os.Remove(filepath.Join(n.dir, "nginx.pid"))
		return []string{"-p", n.dir, "-c", file}
	}
	n.ready = func(context.Context) error {
		_, err := os.Stat(filepath.Join(n.dir, "nginx.pid")) // written once it listens
		return err
	}
	n.begin(func() error { return nil })
	return n
}
