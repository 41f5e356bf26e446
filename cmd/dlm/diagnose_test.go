package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/dlmurl"
)

// The backend's error does not always wrap the closed connection, as when --wait has
// interrupted the last request.
func TestServerThatClosesConnectionsKeepsTheBackendsCause(t *testing.T) {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			conn.Close()
		}
	}()
	const cause = "too many connections"
	for _, scheme := range []string{"consuls", "rediss", "zks"} {
		store, err := dlmurl.Parse(scheme+"://"+listener.Addr().String(), func(string) (string, bool) { return "", false })
		if err != nil {
			t.Fatal(err)
		}
		for _, failure := range []error{errors.New(cause), fmt.Errorf("%w; before that: %s", context.DeadlineExceeded, cause)} {
			if got := unavailable(t.Context(), store, failure).Error(); !strings.Contains(got, cause) {
				t.Errorf("%s: %s", scheme, got)
			}
		}
	}
}
