package zklock

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/internal/backend/onestore"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// A session connects to any of the listed servers, and ZooKeeper has no ID that would show
// whether they form one ensemble. So before its first lock, a session creates a node and
// looks for it on the other servers.

// awaitEnsemble returns nil once the session has found no server of another ensemble.
func (s *session) awaitEnsemble(ctx context.Context) error {
	if len(s.b.servers) == 1 {
		return nil
	}
	return storeerr.NotApplied(s.ensemble.Wait(ctx, func(ctx context.Context) error {
		return fmt.Errorf("zklock: comparing the servers: %w", ctx.Err())
	}))
}

// compareServers serves session.ensemble.
func (s *session) compareServers(ctx context.Context) error {
	b := s.b
	path := b.root + "/!ensemble-" + rand.Text()
	sent := time.Now()
	if err := s.createWitness(ctx, path); err != nil {
		return err
	}
	b.mu.Lock()
	own := s.socket.addr
	b.mu.Unlock()
	mixed := onestore.Check(ctx, b.servers, time.Since(sent), func(ctx context.Context, server string) (bool, error) {
		if server == own {
			return true, nil
		}
		return detached(ctx, b, func() (bool, error) { return b.existsOn(ctx, server, path) })
	})
	// This fails if the session has ended, which would also explain a missing node.
	if err := s.conn.Delete(path, anyVersion); err != nil {
		return classify(err, path)
	}
	if mixed != nil {
		return problem(ProblemEnsembles, nil, mixed.Error())
	}
	return nil
}

// createWitness creates an ephemeral child of the root, and the root if that is missing.
func (s *session) createWitness(ctx context.Context, path string) error {
	_, err := s.conn.Create(path, nil, zk.FlagEphemeral, s.b.opts.ACL)
	if errors.Is(err, zk.ErrNoNode) {
		if err := s.createPath(ctx, s.b.root); err != nil {
			return err
		}
		_, err = s.conn.Create(path, nil, zk.FlagEphemeral, s.b.opts.ACL)
	}
	return classify(err, path)
}

// The parts of ZooKeeper's protocol that existsOn uses.
const (
	opExists, opSync, opAuth, opClose = 3, 9, 100, -11

	authRequestID = -4
	codeNoNode    = -101
	passwordLen   = 16
	// responseHeaderLen covers the request ID, the transaction ID and the error code.
	responseHeaderLen = 4 + 8 + 4
	// briefSession is the timeout that existsOn asks for. The server may raise it.
	briefSession = 10 * time.Second
)

// existsOn reports whether one server has a node, in a session of its own. It does not use
// the client, which would reconnect, outlive ctx, and trust any length that it reads.
func (b *Backend) existsOn(ctx context.Context, server, path string) (bool, error) {
	deadline, _ := ctx.Deadline() // onestore sets one
	conn, err := b.connect("tcp", server, time.Until(deadline))
	if err != nil {
		return false, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()

	handshake := message{}.int32(0).int64(0).int32(int32(briefSession.Milliseconds())).int64(0).text(string(make([]byte, passwordLen)))
	if _, err := exchange(conn, handshake); err != nil {
		return false, err
	}
	var requests []message
	if auth := b.opts.currentAuth(); auth != "" {
		requests = append(requests, message{}.int32(authRequestID).int32(opAuth).int32(0).text("digest").text(auth))
	}
	const noWatch = 0
	responses, err := exchange(conn, append(requests,
		message{}.int32(1).int32(opSync).text(path),
		append(message{}.int32(2).int32(opExists).text(path), noWatch))...)
	if err != nil {
		return false, err
	}
	// The session ends without waiting for the response, or else it expires.
	_, _ = conn.Write(message{}.int32(3).int32(opClose).framed())

	code := func(fromEnd int) int32 {
		return int32(binary.BigEndian.Uint32(responses[len(responses)-fromEnd][responseHeaderLen-4:]))
	}
	synced, found := code(2), code(1)
	if synced != 0 || found != 0 && found != codeNoNode {
		return false, fmt.Errorf("error codes %d and %d", synced, found)
	}
	return found == 0, nil
}

// message is a request in ZooKeeper's serialization format.
type message []byte

func (m message) int32(v int32) message { return binary.BigEndian.AppendUint32(m, uint32(v)) }
func (m message) int64(v int64) message { return binary.BigEndian.AppendUint64(m, uint64(v)) }
func (m message) text(s string) message { return append(m.int32(int32(len(s))), s...) }

// framed returns the message with its length before it.
func (m message) framed() message { return message{}.text(string(m)) }

// exchange sends requests at once, and returns their responses.
func exchange(conn net.Conn, requests ...message) ([][]byte, error) {
	var out []byte
	for _, r := range requests {
		out = append(out, r.framed()...)
	}
	if _, err := conn.Write(out); err != nil {
		return nil, err
	}
	responses := make([][]byte, len(requests))
	for i := range responses {
		var size uint32
		if err := binary.Read(conn, binary.BigEndian, &size); err != nil {
			return nil, err
		}
		if size < responseHeaderLen || size > 2*maxNodeBytes {
			return nil, &ServerError{Problem: ProblemNotZooKeeper}
		}
		responses[i] = make([]byte, size)
		if _, err := io.ReadFull(conn, responses[i]); err != nil {
			return nil, err
		}
	}
	return responses, nil
}
