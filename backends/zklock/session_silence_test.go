package zklock

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
)

// openSlow returns a backend whose server accepts a session after a delay, and then says nothing.
func openSlow(t *testing.T, delay time.Duration) *Backend {
	return openProbed(t, delay, func(net.Conn) {})
}

// openProbed is openSlow for a server that passes probes to a function.
func openProbed(t *testing.T, delay time.Duration, probed func(net.Conn)) *Backend {
	response := make([]byte, headerLen+4) // with an empty password
	binary.BigEndian.PutUint32(response, headerLen)
	binary.BigEndian.PutUint32(response[8:], uint32(defaultSessionTimeout.Milliseconds()))
	binary.BigEndian.PutUint64(response[12:], 1)
	b, err := New([]string{"pipe"}, &Options{Dial: func(string, string, time.Duration) (net.Conn, error) {
		client, server := net.Pipe()
		go func() {
			first := make([]byte, 4)
			_, _ = io.ReadFull(server, first)
			go func() { _, _ = io.Copy(io.Discard, server) }()
			if string(first) == "srvr" {
				probed(server)
			} else if task.Sleep(t.Context(), delay) == nil {
				_, _ = server.Write(response)
			}
		}()
		return client, nil
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = b.Close() })
	return b
}

func TestSlowHandshakeCompletes(t *testing.T) {
	// There is no other server to try, so the first attempt waits.
	for _, delay := range []time.Duration{3 * time.Second, 4 * time.Second, 9 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			b := openSlow(t, delay)
			time.Sleep(delay)
			synctest.Wait()
			b.mu.Lock()
			defer b.mu.Unlock()
			if !b.sessions[0].connected {
				t.Errorf("a handshake of %v has not completed", delay)
			}
		})
	}
}

func TestSlowResponsesMakeASessionPatient(t *testing.T) {
	for delay, want := range map[time.Duration]time.Duration{
		time.Millisecond: minSilence, 3 * time.Second: 6 * time.Second, 3900 * time.Millisecond: defaultSessionTimeout / 3,
	} {
		synctest.Test(t, func(t *testing.T) {
			b := openSlow(t, delay)
			time.Sleep(delay)
			synctest.Wait()
			b.mu.Lock()
			s := b.sessions[0]
			b.mu.Unlock()
			for _, want := range []time.Duration{want, minSilence} {
				b.mu.Lock()
				got := s.patience(minSilence)
				b.mu.Unlock()
				if got != want {
					t.Errorf("after a response of %v: %v, want %v", delay, got, want)
				}
				// The estimate falls with the first fast response after 15s. A new handshake would be slow.
				_ = b.Close()
				time.Sleep(15 * time.Second)
				b.latency.Observe(time.Millisecond)
			}
		})
	}
}

func TestConnectionIsLeftOnlyIfAServerResponds(t *testing.T) {
	// The client itself gives up after two thirds of the session timeout.
	const silence = defaultSessionTimeout / 2
	requests := map[string]func(*Backend){
		"heartbeat": func(b *Backend) {
			b.mu.Lock()
			defer b.mu.Unlock()
			s := b.sessions[0]
			s.startRequests([]func() error{s.heartbeat}, time.Now())
		},
		"call": func(b *Backend) {
			ctx, cancel := context.WithTimeout(context.Background(), 2*minSilence)
			defer cancel()
			_, _ = onSession(ctx, b, nil, func(s *session) (struct{}, error) { return struct{}{}, s.heartbeat() })
		},
	}
	servers := map[string]struct {
		probed func(net.Conn)
		left   bool
	}{
		"responds": {func(c net.Conn) { _, _ = io.WriteString(c, "Mode: leader") }, true},
		"stalls":   {func(net.Conn) {}, false},
		"is full":  {func(c net.Conn) { _ = c.Close() }, false},
	}
	for request, send := range requests {
		for name, server := range servers {
			synctest.Test(t, func(t *testing.T) {
				b := openProbed(t, 0, server.probed)
				socket := func() *socket {
					synctest.Wait()
					b.mu.Lock()
					defer b.mu.Unlock()
					return b.sessions[0].socket
				}
				first := socket()
				end := time.After(silence)
				send(b)
				<-end
				if left := socket() != first; left != server.left {
					t.Errorf("%s, server %s: left is %v", request, name, left)
				}
			})
		}
	}
}
