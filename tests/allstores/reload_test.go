package allstores_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/certs/certstest"
)

// tlsUsers has a URL for each way in which a store's client gets its CAs. ADDR is the
// server, and DIR has the bundle as cas/ca.crt.
var tlsUsers = map[string]struct {
	url      string
	preamble func(net.Conn) // what the server does before the handshake
}{
	"redis":             {url: "rediss://ADDR?ca=DIR/cas/ca.crt&server_name=server"},
	"etcd":              {url: "etcds://ADDR?ca=DIR/cas/ca.crt&server_name=server"},
	"consul":            {url: "consuls://ADDR?ca=DIR/cas/ca.crt&server_name=server"},
	"consul, directory": {url: "consuls://ADDR?ca=DIR/cas&server_name=server"},
	"zookeeper":         {url: "zks://ADDR?ca=DIR/cas/ca.crt&server_name=server"},
	"daemon":            {url: "dlms://ADDR?ca=DIR/cas/ca.crt&server_name=server"},
	"kubernetes":        {url: "kubernetes://ns?kubeconfig=DIR/kubeconfig"},
	"mysql":             {"mysql://u@ADDR/db?ca=DIR/cas/ca.crt&server_name=server", greetAsMySQL},
	"postgres":          {"postgres://u@ADDR/db?sslmode=verify-ca&sslrootcert=DIR/cas/ca.crt", greetAsPostgres},
}

const kubeconfig = `current-context: c
contexts: [{name: c, context: {cluster: c, user: u}}]
clusters: [{name: c, cluster: {server: "https://%s", tls-server-name: server, certificate-authority: cas/ca.crt}}]
users: [{name: u, user: {token: t}}]`

// The helpers ignore errors, which make the handshake fail.

func greetAsPostgres(conn net.Conn) {
	io.CopyN(io.Discard, conn, 8)
	io.WriteString(conn, "S")
}

// greetAsMySQL offers protocol 4.1 and TLS, and reads the client's request for TLS.
func greetAsMySQL(conn net.Conn) {
	const (
		version, connectionID = "\x0a8.0.0\x00", "\x01\x00\x00\x00"
		capabilities, status  = "\x01\x8a", "\xff\x02\x00\x08\x00\x15"
		reserved              = "\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"
		greeting              = version + connectionID + "saltsalt\x00" + capabilities + status + reserved + "saltsaltsalt\x00mysql_native_password\x00"
	)
	conn.Write(append([]byte{byte(len(greeting)), 0, 0, 0}, greeting...))
	io.CopyN(io.Discard, conn, 36)
}

// firstHandshake starts a server, and returns its address and the result of its first handshake.
func firstHandshake(t *testing.T, pair *tls.Certificate, preamble func(net.Conn)) (string, <-chan error) {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	check(t, err)
	t.Cleanup(func() { listener.Close() })
	result := make(chan error, 1)
	go func() {
		defer listener.Close()
		conn, err := listener.Accept()
		if err != nil {
			result <- err
			return
		}
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(ttl))
		if preamble != nil {
			preamble(conn)
		}
		result <- tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{*pair}, NextProtos: []string{"h2", "http/1.1"}}).HandshakeContext(t.Context())
	}()
	return listener.Addr().String(), result
}

func TestCABundleIsReloadedUnlessHalfWritten(t *testing.T) {
	other, ca := certstest.NewCA(t, "other").PEM(), certstest.NewCA(t, "ca")
	bundle, pair := other+ca.PEM(), ca.Issue("server").Pair()
	for name, user := range tlsUsers {
		for change, c := range map[string]struct {
			before, after string
			trusted       bool
		}{
			"CA added":           {other, bundle, true},
			"CA removed":         {bundle, other, false},
			"cut off in a block": {bundle, bundle[:len(other)+200], true},
			"cut off in a label": {bundle, bundle[:len(other)+3], true},
			"emptied":            {bundle, "", true},
		} {
			t.Run(name+"/"+change, func(t *testing.T) {
				t.Parallel()
				addr, handshake := firstHandshake(t, pair, user.preamble)
				dir := t.TempDir()
				write := func(name, content string) { check(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600)) }
				check(t, os.Mkdir(filepath.Join(dir, "cas"), 0o700))
				write("kubeconfig", fmt.Sprintf(kubeconfig, addr))
				write("cas/ca.crt", c.before)
				store, err := dlmurl.Parse(strings.NewReplacer("ADDR", addr, "DIR", dir).Replace(user.url), nil)
				check(t, err)
				write("cas/ca.crt", c.after)

				ctx, cancel := context.WithCancel(t.Context())
				called := make(chan error, 1)
				go func() { called <- callOnce(ctx, store) }()
				select {
				case err = <-handshake:
					cancel()
					<-called
				case failure := <-called:
					cancel()
					t.Log(failure)
					err = <-handshake
				}
				if (err == nil) != c.trusted {
					t.Errorf("the handshake ended with %v, want the server to be trusted: %t", err, c.trusted)
				}
			})
		}
	}
}

// callOnce makes the store's client connect.
func callOnce(ctx context.Context, store *dlmurl.Store) error {
	backend, err := store.Open(ctx)
	if err != nil {
		return err
	}
	defer backend.Close()
	inspector, _ := driver.As[driver.Inspector](backend)
	_, err = inspector.Inspect(ctx, "k")
	return err
}
