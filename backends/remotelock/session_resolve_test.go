package remotelock

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

// fakeDNS resolves all names to 127.0.0.1, and all SRV names to its port.
type fakeDNS struct{ port atomic.Uint32 }

func (d *fakeDNS) resolver() *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		go d.respond(far)
		return near, nil
	}}
}

func (d *fakeDNS) respond(conn net.Conn) {
	defer conn.Close()
	var m dnsmessage.Message
	query := make([]byte, 1024)
	if n, err := conn.Read(query); err != nil || m.Unpack(query[2:n]) != nil {
		return
	}
	m.Response, m.Authoritative = true, true
	records := map[dnsmessage.Type]dnsmessage.ResourceBody{
		dnsmessage.TypeA:   &dnsmessage.AResource{A: [4]byte{127, 0, 0, 1}},
		dnsmessage.TypeSRV: &dnsmessage.SRVResource{Port: uint16(d.port.Load()), Target: dnsmessage.MustNewName("node.test.")},
	}
	if q := m.Questions[0]; records[q.Type] != nil {
		m.Answers = []dnsmessage.Resource{{Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}, Body: records[q.Type]}}
	}
	response, _ := m.Pack()
	_, _ = conn.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
}

func TestDNSIsResolvedAgainAfterAFailure(t *testing.T) {
	cfg := server.Config{Backend: daemontest.Memory(t, 0), AllowedHosts: []string{"locks.test"}}
	first, second := daemontest.Start(t, cfg), daemontest.Start(t, cfg)
	var dns fakeDNS
	dns.port.Store(uint32(netip.MustParseAddrPort(first.Addr).Port()))
	b := open(t, Options{Resolver: dns.resolver()}, "_dlm._tcp.locks.test")
	lease, err := b.Acquire(t.Context(), request)
	must(t, err)

	dns.port.Store(uint32(netip.MustParseAddrPort(second.Addr).Port()))
	first.Kill()
	batch := []driver.Renewal{{Lease: lease}}
	b.Extend(t.Context(), batch)
	must(t, batch[0].Err)
	must(t, open(t, Options{Resolver: dns.resolver()}, fmt.Sprint("locks.test:", dns.port.Load())).Release(t.Context(), lease))
}
