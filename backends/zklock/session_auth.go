package zklock

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/go-zookeeper/zk"
)

// loginInterval is how often a session looks for new credentials. Without them, it
// would create nodes that a process with only the new ones cannot use.
const loginInterval = 5 * time.Second

// authenticate logs a new session in.
func (s *session) authenticate() {
	_, err := s.logins.Read(s.ctx, "")
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	switch {
	case err == nil:
		s.authenticated = true // the client repeats it on later connections
		s.setConnected()
	case errors.Is(err, zk.ErrAuthFailed):
		s.authErr, s.authFailed = classify(err, ""), time.Now()
		s.b.sessionsChanged()
	}
}

// currentAuth returns the credentials for a new login, or "".
func (o *Options) currentAuth() string {
	if o.authSource != nil {
		return o.authSource()
	}
	return o.Auth
}

// login adds the current credentials to the session's identities, and returns how
// many it has. It serves session.logins. ZooKeeper cannot remove an identity.
func (s *session) login(context.Context, string) (identities int, err error) {
	defer pkg.Recover(&err)
	auth := s.b.opts.currentAuth()
	s.b.mu.Lock()
	known := slices.Contains(s.identities, auth)
	s.lastLogin = time.Now()
	s.b.mu.Unlock()
	if !known {
		err = s.conn.AddAuth("digest", []byte(auth))
	}
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	if !known && err == nil {
		s.identities = append(s.identities, auth)
	}
	return len(s.identities), err
}

// withCurrentLogin calls f again if it was denied and the credentials have changed.
// The server accepts any password, so a wrong one shows only as a missing permission.
func withCurrentLogin[T any](ctx context.Context, s *session, f func() (T, error)) (T, error) {
	if s.b.opts.authSource == nil {
		return f()
	}
	s.b.mu.Lock()
	before := len(s.identities)
	s.b.mu.Unlock()
	value, err := f()
	if errors.Is(err, zk.ErrNoAuth) {
		if now, _ := s.logins.Read(ctx, ""); now > before {
			return f()
		}
	}
	return value, err
}
