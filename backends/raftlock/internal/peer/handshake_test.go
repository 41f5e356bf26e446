package peer

import (
	"bytes"
	"testing"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

// Only a connection with the preface, this version and this node's ID reaches Raft.
func FuzzHello(f *testing.F) {
	for _, hello := range []string{
		`{"version":1,"service":"raft","to":"me"}`, `{"version":2,"service":"raft","to":"me"}`,
		`{"version":1,"service":"raft","to":"other"}`, `{"version":1,"service":"raft"}`, `{"version":1,"service":"control"}`,
	} {
		for _, start := range []string{preface, "POST /x ", preface + "\xff"} {
			f.Add(append([]byte(start), wire.Frame([]byte(hello))...))
		}
	}
	p := NewPort(Config{ID: "me", Route: func(Hello) (Handler, error) { return nil, nil }})
	f.Fuzz(func(t *testing.T, data []byte) {
		h, err := readHello(bytes.NewReader(data))
		if err == nil {
			_, err = p.route(h)
		}
		if err == nil && (!bytes.HasPrefix(data, []byte(preface)) || h.Version != 1 || h.Service != Control && h.To != "me") {
			t.Errorf("accepted %q", data)
		}
	})
}
