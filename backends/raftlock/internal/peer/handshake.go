package peer

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

const (
	// preface opens every connection. A browser cannot start a connection with
	// these bytes, so a web page cannot drive a port without TLS.
	preface         = "\xd1DLMPEER"
	protocolVersion = 1
	maxMessageSize  = 64 << 10
	maxHandshakes   = 256
)

// Service names what a connection is for.
type Service string

// The services of a node.
const (
	Raft    Service = "raft"
	Link    Service = "link"
	Reads   Service = "reads"
	Control Service = "control"
)

// Hello is the first message of a connection.
type Hello struct {
	Version int             `json:"version"`
	Service Service         `json:"service"`
	Cluster storage.Cluster `json:"cluster"`
	From    string          `json:"from"`
	// Addr is the sender's advertised address. Older releases omit it.
	Addr string `json:"addr,omitempty"`
	// MaxTTL is the longest lease that the sender grants. Older releases omit it.
	MaxTTL time.Duration `json:"max_ttl,omitempty"`
	// To is the ID that the receiver must have. The Raft library does not check
	// it, and would count a node that lost its disk as the member it once was.
	// Only Control connections may leave it empty.
	To string `json:"to"`
}

type welcome struct {
	Refusal string `json:"refusal,omitempty"`
}

// handshakes bounds the connections that are not yet authenticated. It drops the
// oldest, so that silent connections cannot keep peers out.
type handshakes struct {
	mu    sync.Mutex
	conns []net.Conn
}

func (h *handshakes) add(c net.Conn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.conns = append(h.conns, c); len(h.conns) > maxHandshakes {
		h.conns[0].Close()
		h.conns = slices.Delete(h.conns, 0, 1)
	}
}

func (h *handshakes) remove(c net.Conn) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.conns = slices.DeleteFunc(h.conns, func(other net.Conn) bool { return other == c })
}

func sendHello(c net.Conn, hello Hello) error {
	hello.Version = protocolVersion
	if _, err := io.WriteString(c, preface); err != nil {
		return err
	}
	if err := Send(c, hello); err != nil {
		return err
	}
	w, err := Receive[welcome](c)
	if err != nil {
		return fmt.Errorf("%w (is it a peer port with the same TLS settings?)", err)
	}
	if w.Refusal != "" {
		return fmt.Errorf("refused: %q", w.Refusal)
	}
	return nil
}

func readHello(r io.Reader) (Hello, error) {
	var start [len(preface)]byte
	if _, err := io.ReadFull(r, start[:]); err != nil {
		return Hello{}, err
	}
	if string(start[:]) != preface {
		return Hello{}, errors.New("not the dlm peer protocol")
	}
	return Receive[Hello](r)
}

func (p *Port) answerHello(c net.Conn) (Handler, error) {
	if err := c.SetDeadline(time.Now().Add(p.cfg.Timeout)); err != nil {
		return nil, err
	}
	hello, err := readHello(c)
	if err != nil {
		return nil, err
	}
	handle, err := p.route(hello)
	if err != nil {
		return nil, errors.Join(err, Send(c, welcome{Refusal: err.Error()}))
	}
	if err := Send(c, welcome{}); err != nil {
		return nil, err
	}
	return handle, c.SetDeadline(time.Time{})
}

func (p *Port) route(h Hello) (Handler, error) {
	switch {
	case h.Version != protocolVersion:
		return nil, fmt.Errorf("peer protocol versions %d and %d differ; upgrade the older node", h.Version, protocolVersion)
	case h.To != p.cfg.ID && (h.To != "" || h.Service != Control):
		if h.To != "" && p.cfg.Misdirected != nil {
			p.cfg.Misdirected(h)
		}
		return nil, fmt.Errorf("this address belongs to another node, %s", p.cfg.ID)
	}
	return p.cfg.Route(h)
}

// Send writes one JSON message.
func Send[T any](w io.Writer, message T) error {
	data, err := json.Marshal(message)
	if err == nil {
		_, err = w.Write(wire.Frame(data))
	}
	return err
}

// Receive reads one JSON message.
func Receive[T any](r io.Reader) (message T, err error) {
	data, err := wire.ReadFrame(r, maxMessageSize)
	if err == nil {
		err = json.Unmarshal(data, &message)
	}
	return message, err
}
