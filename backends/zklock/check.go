package zklock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/doctor"
)

// The values of [driver.Finding.Check].
const (
	checkConnection  = "connection"
	checkSession     = "session"
	checkServer      = "server"
	checkVersion     = "version"
	checkEnsemble    = "ensemble"
	checkPermissions = "rights"
	checkACL         = "acl"
	checkBuffer      = "buffer"
)

const authFix = "set Options.Auth (in a URL, user and password) to a user that the servers know"

const listOne = "list the servers of one ensemble only"

// checkTimeout bounds the checks on one session or server, including connecting.
const checkTimeout = 5 * time.Second

// Check implements [driver.Checker]. It sends srvr, which is allowed by default,
// to every server, and tries the operations of a lock on a temporary node.
func (b *Backend) Check(ctx context.Context) ([]driver.Finding, error) {
	if err := b.checkOpen(ctx); err != nil {
		return nil, err
	}
	c, statuses := &checker{b: b}, &checker{b: b}
	var wg sync.WaitGroup
	wg.Go(func() { statuses.servers(ctx) })
	if c.session(ctx) {
		c.buffer(ctx)
	}
	wg.Wait()
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("zklock: %w", err)
	}
	return append(c.Findings, statuses.Findings...), nil
}

type checker struct {
	doctor.Report
	b *Backend
}

// session runs the checks that need a session, and reports whether locks work.
func (c *checker) session(ctx context.Context) bool {
	b := c.b
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	s, err := b.awaitSession(ctx, func() (*session, error) { return b.sessions[0], nil })
	if err != nil {
		fix := "check that one of " + strings.Join(b.servers, ", ") + " is reachable and that the ensemble has a quorum"
		if errors.Is(err, zk.ErrAuthFailed) {
			fix = authFix
		}
		c.Addf(checkConnection, driver.SeverityCritical, fix, "%v", err)
		return false
	}
	c.Findings = append(c.Findings, driver.Finding{Check: checkConnection, Server: s.conn.Server(), Detail: "session established"})
	c.timeout(s)
	if e, ok := errors.AsType[*ServerError](s.awaitEnsemble(ctx)); ok && e.Problem == ProblemEnsembles {
		c.Addf(checkEnsemble, driver.SeverityCritical, listOne, "%s", e.Detail)
	}
	if _, err := detached(ctx, b, func() (struct{}, error) { return struct{}{}, s.probePermissions(ctx) }); err != nil {
		fix := "grant the user CREATE, DELETE, READ and WRITE on and below " + b.root + ", for example with setAcl " + b.root + " auth::cdrwa"
		if e, ok := errors.AsType[*ServerError](err); ok && e.Problem == ProblemAuth {
			fix = authFix
		}
		c.Addf(checkPermissions, driver.SeverityCritical, fix, "cannot create and delete lock nodes: %v", err)
		return false
	}
	c.Addf(checkPermissions, driver.SeverityOK, "", "the user can create, write, read and delete nodes below %s", b.root)
	c.acl(ctx, s)
	return true
}

func (c *checker) timeout(s *session) {
	c.b.mu.Lock()
	granted, wanted := s.life.timeout, c.b.opts.SessionTimeout
	c.b.mu.Unlock()
	if granted == wanted {
		c.Addf(checkSession, driver.SeverityOK, "", "the session timeout is %v, as requested: "+
			"a crashed process keeps its locks that long, and locks survive a disconnection of about half that time", granted)
		return
	}
	setting, effect := "minSessionTimeout", "a crashed process keeps its locks that long"
	if granted < wanted {
		setting, effect = "maxSessionTimeout", "locks are lost after a disconnection of about half that time"
	}
	fix := fmt.Sprintf("set %s=%d in zoo.cfg of all servers, or Options.SessionTimeout (session_timeout in a URL) to %v",
		setting, wanted.Milliseconds(), granted)
	c.Addf(checkSession, driver.SeverityWarning, fix, "requested a session timeout of %v but got %v: %s", wanted, granted, effect)
}

// probePermissions tries every operation of a lock in one transaction, which
// leaves nothing behind. A version check needs READ.
func (s *session) probePermissions(ctx context.Context) error {
	if err := s.createPath(ctx, s.b.root); err != nil {
		return err
	}
	path := fmt.Sprintf("%s/!check-%016x", s.b.root, uint64(s.id))
	_, err := s.commit(transaction{
		&zk.CreateRequest{Path: path, Acl: s.b.opts.ACL},
		&zk.SetDataRequest{Path: path, Version: anyVersion},
		&zk.CreateRequest{Path: path + "/x", Acl: s.b.opts.ACL, Flags: zk.FlagEphemeral},
		&zk.CheckVersionRequest{Path: path, Version: anyVersion},
		&zk.CheckVersionRequest{Path: s.b.root, Version: anyVersion},
		&zk.DeleteRequest{Path: path + "/x", Version: anyVersion},
		&zk.DeleteRequest{Path: path, Version: anyVersion},
	})
	return classify(err, path)
}

func (c *checker) acl(ctx context.Context, s *session) {
	root := c.b.root
	acl, err := detached(ctx, c.b, func() ([]zk.ACL, error) {
		acl, _, err := s.conn.GetACL(root)
		return acl, err
	})
	switch {
	case err != nil:
		c.Addf(checkACL, driver.SeverityUnknown, "", "the ACL of %s cannot be read: %v", root, err)
	case slices.ContainsFunc(acl, func(a zk.ACL) bool { return a.Scheme == "world" && a.Perms&^zk.PermRead != 0 }):
		fix := "set Options.Auth (in a URL, user and password) for all clients, and setAcl -R " + root + " auth::cdrwa as that user"
		c.Addf(checkACL, driver.SeverityWarning, fix, "any client can delete locks below %s", root)
	default:
		c.Addf(checkACL, driver.SeverityOK, "", "the ACL restricts writes to %s", root)
	}
}

// buffer checks that jute.maxbuffer has room for the paths of a full session.
func (c *checker) buffer(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	switch accepted, err := c.acceptsRequest(ctx, maxSessionBytes+maxNodeBytes); {
	case err != nil:
		c.Addf(checkBuffer, driver.SeverityUnknown, "", "cannot check jute.maxbuffer: %v", err)
	case accepted:
		c.Addf(checkBuffer, driver.SeverityOK, "", "jute.maxbuffer is large enough")
	default:
		c.Addf(checkBuffer, driver.SeverityWarning, "set jute.maxbuffer to at least its default, 1048575, on all servers",
			"the server dropped a large request; with a reduced jute.maxbuffer, closing a session that holds many locks can stop the ensemble")
	}
}

// acceptsRequest sends a read request of the given size. Servers do not report
// their limit and disconnect a client that exceeds it, so it uses its own session.
func (c *checker) acceptsRequest(ctx context.Context, size int) (bool, error) {
	probe, err := New(c.b.servers, &c.b.opts)
	if err != nil {
		return false, err
	}
	defer probe.Close()
	return onSession(ctx, probe, nil, func(s *session) (bool, error) {
		_, _, err := s.conn.Exists(probe.root + "/" + strings.Repeat("x", size))
		return err == nil || rejected(err), nil
	})
}
