package traffic_test

import (
	"io"
	"net"
	"testing"

	"github.com/go-dlm/dlm/cmd/dlm/internal/traffic"
)

func TestOnlyLateDataIsProgress(t *testing.T) {
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := new(net.Dialer).DialContext(t.Context(), "tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	var monitor traffic.Monitor
	for i, step := range []struct {
		data string
		want bool
	}{{"greeting", false}, {"login", false}, {"", false}, {"response", true}, {"", false}} {
		_, _ = io.WriteString(server, step.data) // the read fails too
		if _, err := io.ReadFull(client, make([]byte, len(step.data))); err != nil {
			t.Fatal(err)
		}
		if got := monitor.Progressed(traffic.Connections()); got != step.want {
			t.Errorf("sample %d: got %t", i, got)
		}
	}
}
