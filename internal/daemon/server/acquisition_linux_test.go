package server_test

import (
	"net"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

// tappedListener passes on the connections that it accepts.
type tappedListener struct {
	net.Listener
	accepted chan<- net.Conn
}

func (l tappedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	l.accepted <- conn
	return conn, err
}

func TestWaiterWithoutAnIDIsProbedWithinTheWindow(t *testing.T) {
	t.Parallel()
	store, accepted := daemontest.Memory(t, window), make(chan net.Conn, 2)
	f := &fixture{t: t, store: store, Server: daemontest.Start(t, server.Config{Backend: store})}
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	must(t, err)
	go f.Serve(tappedListener{listener, accepted})
	f.Addr = listener.Addr().String()
	f.grant(store, request("k", "a"))
	f.enqueue(t.Context())

	raw, err := (<-accepted).(*net.TCPConn).SyscallConn()
	must(t, err)
	option := func(name int) (value int) {
		must(t, raw.Control(func(fd uintptr) { value, err = syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, name) }))
		must(t, err)
		return value
	}
	daemontest.Eventually(t, "probes that give up after 10 s", func() bool {
		return option(syscall.TCP_KEEPIDLE)+option(syscall.TCP_KEEPCNT)*option(syscall.TCP_KEEPINTVL) == 10
	})
}
