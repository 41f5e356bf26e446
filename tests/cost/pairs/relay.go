package main

import (
	"context"
	"errors"
	"net"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
)

// traffic counts what the client sends to the store. Its relays allocate nothing on an open
// connection, so they do not disturb the count of allocations.
type traffic struct {
	commands, roundTrips, bytes atomic.Int64
}

func (t *traffic) reset() {
	t.commands.Store(0)
	t.roundTrips.Store(0)
	t.bytes.Store(0)
}

var address = regexp.MustCompile(`127\.0\.0\.1:\d+`)

// divert returns a URL that leads to the same servers through relays.
func (t *traffic) divert(url string) (string, error) {
	scheme, _, _ := strings.Cut(url, ":")
	front, kubeconfig, found := strings.Cut(url, "kubeconfig=")
	if !found {
		return t.replaceAddresses(url, protocols[scheme])
	}
	original, err := os.ReadFile(kubeconfig)
	if err != nil {
		return "", err
	}
	diverted, err := t.replaceAddresses(string(original), protocols[scheme])
	if err != nil {
		return "", err
	}
	kubeconfig += ".diverted"
	return front + "kubeconfig=" + kubeconfig, os.WriteFile(kubeconfig, []byte(diverted), 0o600)
}

func (t *traffic) replaceAddresses(text string, p protocol) (_ string, err error) {
	text = address.ReplaceAllStringFunc(text, func(server string) string {
		l, listenErr := new(net.ListenConfig).Listen(context.Background(), "tcp", "127.0.0.1:0")
		if listenErr != nil {
			err = errors.Join(err, listenErr)
			return server
		}
		go t.accept(l, server, p)
		return l.Addr().String()
	})
	return text, err
}

func (t *traffic) accept(l net.Listener, server string, p protocol) {
	for {
		client, err := l.Accept()
		if err != nil {
			return
		}
		go t.relay(client, server, p)
	}
}

func (t *traffic) relay(client net.Conn, addr string, p protocol) {
	defer client.Close()
	server, err := new(net.Dialer).DialContext(context.Background(), "tcp", addr)
	if err != nil {
		return // the client reports the closed connection
	}
	defer server.Close()
	var awaitsResponse atomic.Bool
	go func() {
		defer client.Close()
		pump(server, client, func([]byte) { awaitsResponse.Store(false) })
	}()
	messages := scanner{protocol: p, skip: p.preface}
	pump(client, server, func(data []byte) {
		commands := messages.scan(data)
		t.commands.Add(commands)
		t.bytes.Add(int64(len(data)))
		if p.multiplexed {
			t.roundTrips.Add(commands)
		} else if !awaitsResponse.Swap(true) {
			t.roundTrips.Add(1)
		}
	})
}

// pump copies a stream until it ends, and shows each part to see before it passes it on.
func pump(from, to net.Conn, see func([]byte)) {
	buffer := make([]byte, 64<<10)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		see(buffer[:n])
		if _, err := to.Write(buffer[:n]); err != nil {
			return
		}
	}
}
