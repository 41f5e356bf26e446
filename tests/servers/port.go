package servers

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"runtime"
	"strconv"
	"sync"
	"syscall"
)

const (
	// Ports come from below the range from which the kernel takes those of
	// outgoing connections; from there, one could be taken before the server
	// binds it, or while the server is down.
	firstPort = 10000
	lastPort  = 30000
)

// A port is reserved by binding the UDP port that is this much higher. Other test
// processes then leave it alone, even while its server is down.
const reservationOffset = lastPort - firstPort

// reservations maps this process's ports to the net.PacketConn that reserves each.
var reservations sync.Map

// takePort reserves a port that nobody listens on. An unrelated program may still
// bind it: a server that finds it in use needs another one.
func takePort() (int, error) {
	for range 1000 {
		if port := firstPort + rand.IntN(lastPort-firstPort); reservePort(port) {
			return port, nil
		}
	}
	return 0, errors.New("no free port found")
}

func reservePort(port int) bool {
	reservation, err := new(net.ListenConfig).ListenPacket(context.Background(), "udp", address(port+reservationOffset))
	if err != nil {
		return false
	}
	if !bindable(port) {
		reservation.Close()
		return false
	}
	reservations.Store(port, reservation)
	return true
}

// givePort ends a port's reservation, if it has one.
func givePort(port int) {
	if reservation, ok := reservations.LoadAndDelete(port); ok {
		reservation.(net.PacketConn).Close()
	}
}

func bindable(port int) bool {
	// A child forked now would keep the listener open until its exec. On some other
	// systems, package net takes this lock itself.
	if runtime.GOOS == "linux" {
		syscall.ForkLock.RLock()
		defer syscall.ForkLock.RUnlock()
	}
	l, err := listen(address(port))
	return err == nil && l.Close() == nil
}

func listen(addr string) (net.Listener, error) {
	var c net.ListenConfig
	return c.Listen(context.Background(), "tcp", addr)
}

// address returns the address of a port of a server.
func address(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
