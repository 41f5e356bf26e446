package servers

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
)

// TLSFront terminates mutual TLS in front of servers that do not use TLS. They share
// one CA, which can be replaced.
type TLSFront struct {
	tb      TB
	dir     string // of the client's files
	protos  []string
	proxies []*Proxy // one for each server
	config  atomic.Pointer[tls.Config]
}

// StartTLSFront starts a front for the server at target. protos are the ALPN
// protocols to offer, such as "h2".
func StartTLSFront(tb TB, target string, protos ...string) *TLSFront {
	tb.Helper()
	dir, err := os.MkdirTemp("", "dlm-tls-")
	if err != nil {
		tb.Fatalf("servers: %v", err)
	}
	tb.Cleanup(func() { _ = os.RemoveAll(dir) })
	f := &TLSFront{tb: tb, dir: dir, protos: protos}
	f.Rotate()
	f.proxies = []*Proxy{StartProxy(tb, f.serve(target))}
	return f
}

// RequireTLS makes new connections need TLS and a client certificate. The client's files
// are written to dir.
func (d *RedisDeployment) RequireTLS(tb TB, dir string) *TLSFront {
	tb.Helper()
	f := &TLSFront{tb: tb, dir: dir}
	f.Rotate()
	for i, r := range d.Servers {
		d.Proxies[i].Redirect(f.serve(r.Addr()))
	}
	f.proxies = d.Proxies
	return f
}

// serve returns an address that accepts TLS connections for the server at target.
func (f *TLSFront) serve(target string) string {
	return ServeTCP(f.tb, func(client net.Conn) { forward(tls.Server(client, f.config.Load()), target) })
}

func forward(client *tls.Conn, target string) {
	defer client.Close()
	if client.HandshakeContext(context.Background()) != nil {
		return
	}
	server, err := new(net.Dialer).DialContext(context.Background(), "tcp", target)
	if err != nil {
		return
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		_, _ = io.Copy(server, client) // any error ends the connection
		_ = server.Close()
	})
	_, _ = io.Copy(client, server)
	_ = client.Close()
	wg.Wait()
}

// Addr returns the address that clients of the first server connect to.
func (f *TLSFront) Addr() string { return f.proxies[0].Addr() }

// Params returns the URL parameters ca, cert and key, which name the client's files.
func (f *TLSFront) Params() string {
	return url.Values{
		"ca": {filepath.Join(f.dir, caFile)}, "cert": {filepath.Join(f.dir, certFile)}, "key": {filepath.Join(f.dir, keyFile)},
	}.Encode()
}

// Rotate replaces the CA and all certificates, also in the client's files, and cuts
// all connections. No handshake falls between the old and the new ones.
func (f *TLSFront) Rotate() {
	f.tb.Helper()
	id, err := newIdentity()
	if err != nil {
		f.tb.Fatalf("servers: %v", err)
	}
	pair, err := tls.X509KeyPair(id.cert, id.key)
	if err != nil {
		f.tb.Fatalf("servers: %v", err)
	}
	for _, p := range f.proxies {
		if !p.refuses() {
			p.Refuse()
			defer p.Resume()
		}
	}
	if err := id.write(f.dir); err != nil {
		f.tb.Fatalf("servers: %v", err)
	}
	f.config.Store(&tls.Config{
		Certificates: []tls.Certificate{pair}, ClientCAs: id.clientConfig().RootCAs, ClientAuth: tls.RequireAndVerifyClientCert,
		NextProtos: f.protos, MinVersion: tls.VersionTLS12,
	})
}
