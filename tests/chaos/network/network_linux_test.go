package network

import (
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/tests/servers"
)

const (
	client Host = 100 + iota
	bystander
	server
)

var (
	requests  = []Link{{client, server}}
	responses = []Link{{server, client}}
)

type fixture struct {
	*Network
	t        *testing.T
	listener net.Listener
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// inNamespace runs the test again in a new namespace, and calls body there.
func inNamespace(t *testing.T, body func()) {
	t.Parallel()
	if os.Getenv(parentVariable) != "" {
		body()
		return
	}
	if err := Available(); err != nil {
		servers.Missing(t, err.Error())
	}
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=2m")
	Isolate(cmd)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

func withNetwork(t *testing.T, body func(fixture)) {
	inNamespace(t, func() {
		n, err := Open()
		must(t, err)
		listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp4", "127.0.0.1:7000")
		must(t, err)
		must(t, errors.Join(n.Attach(&exec.Cmd{}, server, 7000), n.Attach(&exec.Cmd{}, client), n.Attach(&exec.Cmd{}, bystander)))
		body(fixture{n, t, listener})
	})
}

// tryDial opens a socket that belongs to a host.
func (f fixture) tryDial(protocol string, host Host) (net.Conn, error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	must(f.t, syscall.Setfsgid(int(host)))
	conn, err := new(net.Dialer).DialContext(f.t.Context(), protocol, f.listener.Addr().String())
	must(f.t, syscall.Setfsgid(0))
	return conn, err
}

func (f fixture) dial(protocol string, host Host) net.Conn {
	conn, err := f.tryDial(protocol, host)
	must(f.t, err)
	f.t.Cleanup(func() { conn.Close() })
	return conn
}

// connect returns both ends of a connection from a host to the server.
func (f fixture) connect(host Host) (near, far net.Conn) {
	near = f.dial("tcp4", host)
	far, err := f.listener.Accept()
	must(f.t, err)
	return near, far
}

func (f fixture) send(conn net.Conn, size int) {
	_, err := conn.Write(make([]byte, size))
	must(f.t, err)
}

func (f fixture) receive(conn net.Conn, size int, timeout time.Duration) error {
	must(f.t, conn.SetReadDeadline(time.Now().Add(timeout)))
	_, err := io.ReadFull(conn, make([]byte, size))
	return err
}

func (f fixture) wantDelivery(from, to net.Conn) {
	f.t.Helper()
	f.send(from, 1)
	must(f.t, f.receive(to, 1, time.Minute))
}

func (f fixture) wantSilence(from, to net.Conn) {
	f.t.Helper()
	f.send(from, 1)
	if err := f.receive(to, 1, 300*time.Millisecond); !errors.Is(err, os.ErrDeadlineExceeded) {
		f.t.Fatalf("read returned %v, want a timeout", err)
	}
}

func (f fixture) heal() int {
	f.t.Helper()
	packets, err := f.Heal()
	if err != nil || packets == 0 {
		f.t.Fatalf("Heal = %d packets, %v", packets, err)
	}
	return packets
}

func TestCutIsOneWay(t *testing.T) {
	withNetwork(t, func(f fixture) {
		from, to := f.connect(client)
		for _, links := range [][]Link{requests, responses} {
			must(t, f.Cut(links))
			f.wantDelivery(to, from)
			f.wantSilence(from, to)
			f.wantDelivery(f.connect(bystander))
			f.heal()
			must(t, f.receive(to, 1, time.Minute))
			to, from = f.connect(client)
		}
	})
}

func TestDelay(t *testing.T) {
	withNetwork(t, func(f fixture) {
		const delay = 100 * time.Millisecond
		near, far := f.connect(client)
		must(t, f.Delay(Between([]Host{client}, []Host{server}), delay))
		start := time.Now()
		f.wantDelivery(near, far)
		f.wantDelivery(far, near)
		if took := time.Since(start); took < 2*delay {
			t.Errorf("the round trip took %v, want at least %v", took, 2*delay)
		}
		near, far = f.connect(client)
		f.send(near, 4*mtu)
		must(t, f.receive(far, 4*mtu, time.Minute))
		f.heal()
	})
}

func TestDelayData(t *testing.T) {
	withNetwork(t, func(f fixture) {
		must(t, f.DelayData(responses, time.Hour))
		near, far := f.connect(client)
		f.wantDelivery(near, far)
		f.wantSilence(far, near)
		f.heal()
		must(t, f.receive(near, 1, time.Minute)) // retransmitted
	})
}

func TestRefuseSparesOpenConnections(t *testing.T) {
	withNetwork(t, func(f fixture) {
		near, far := f.connect(client)
		must(t, f.Refuse(requests))
		if _, err := f.tryDial("tcp4", client); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("dial returned %v, want a refusal", err)
		}
		f.wantDelivery(near, far)
		f.wantDelivery(f.connect(bystander))
		f.heal()
		f.wantDelivery(f.connect(client))
	})
}

func TestStallDeliversAfterTheSenderIsGone(t *testing.T) {
	withNetwork(t, func(f fixture) {
		near, far := f.connect(client)
		must(t, f.Stall(requests))
		f.wantSilence(near, far)
		// An aborted socket does not retransmit, so only the queue has the data.
		must(t, errors.Join(near.(*net.TCPConn).SetLinger(0), near.Close()))
		f.wantDelivery(f.connect(client))
		f.heal()
		must(t, f.receive(far, 1, time.Minute))
	})
}

func TestStrandOutlastsHeal(t *testing.T) {
	withNetwork(t, func(f fixture) {
		otherNear, otherFar := f.connect(bystander)
		near, far := f.connect(client)
		for range 2 {
			must(t, f.Strand([]Host{client}))
			f.wantSilence(near, far)
			f.wantDelivery(otherNear, otherFar)
			nextNear, nextFar := f.connect(client)
			f.wantDelivery(nextNear, nextFar)
			f.heal()
			f.wantSilence(far, near)
			near, far = nextNear, nextFar
		}
		if packets, err := f.Heal(); packets != 0 || err != nil {
			t.Errorf("Heal without a fault = %d packets, %v", packets, err)
		}
		must(t, f.Cut(requests))
		f.wantSilence(near, far)
	})
}

func TestLose(t *testing.T) {
	withNetwork(t, func(f fixture) {
		const sent = 2000
		far, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(f.listener.Addr().(*net.TCPAddr).AddrPort()))
		must(t, err)
		raw, err := far.SyscallConn()
		must(t, err)
		must(t, raw.Control(func(fd uintptr) {
			must(t, syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUFFORCE, 8<<20))
		}))
		near := f.dial("udp4", client)
		must(t, f.Lose(requests, 10))
		for range sent {
			f.send(near, 1)
		}
		lost := f.heal()
		if lost < 100 || lost > 300 { // seven standard deviations
			t.Errorf("lost %d of %d packets, want about 10 %%", lost, sent)
		}
		must(t, f.receive(far, sent-lost, time.Minute))
		if f.receive(far, 1, 100*time.Millisecond) == nil {
			t.Error("a packet that was counted as lost arrived")
		}
	})
}

func TestOpenRefusesANamespaceInUse(t *testing.T) {
	withNetwork(t, func(fixture) {
		if _, err := Open(); !errors.Is(err, ErrNotIsolated) {
			t.Fatalf("Open = %v, want ErrNotIsolated", err)
		}
	})
}

func TestOpenRefusesAForeignNamespace(t *testing.T) {
	inNamespace(t, func() {
		must(t, os.Unsetenv(parentVariable))
		if _, err := Open(); !errors.Is(err, ErrNotIsolated) {
			t.Fatalf("Open = %v, want ErrNotIsolated", err)
		}
	})
}
