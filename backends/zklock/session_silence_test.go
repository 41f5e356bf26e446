package zklock

import (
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
	response := make([]byte, headerLen+4) // with an empty password
	binary.BigEndian.PutUint32(response, headerLen)
	binary.BigEndian.PutUint32(response[8:], uint32(defaultSessionTimeout.Milliseconds()))
	binary.BigEndian.PutUint64(response[12:], 1)
	b, err := New([]string{"pipe"}, &Options{Dial: func(string, string, time.Duration) (net.Conn, error) {
		client, server := net.Pipe()
		go func() { _, _ = io.Copy(io.Discard, server) }()
		go func() {
			if task.Sleep(t.Context(), delay) == nil {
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
			for _, want := range []time.Duration{want, minSilence} {
				time.Sleep(silenceMemory * 3 / 4)
				b.mu.Lock()
				got := b.sessions[0].patience(minSilence)
				b.mu.Unlock()
				if got != want {
					t.Errorf("after a response of %v: %v, want %v", delay, got, want)
				}
			}
		})
	}
}
