package dlm

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Handle identifies a lock to any manager on the same store, so that one
// process can acquire it and another extend or release it. It is not a secret:
// [Manager.GetLock] shows the same values.
//
// Handles do not work where locks end with a session (SessionLeases in
// [Manager.Properties]). The methods that use them then return an error that
// matches [errors.ErrUnsupported].
type Handle struct {
	Key   string        `json:"k"`
	Value string        `json:"v"`
	Token int64         `json:"t"`
	TTL   time.Duration `json:"d"`
	Mode  Mode          `json:"m,omitempty"`
}

// handlePrefix names the version of the text form.
const handlePrefix = "dlm1."

// Handle returns the lock's handle. See [Manager.Detach].
func (l *Lock) Handle() Handle {
	return Handle{Key: l.Key, Value: l.Value, Token: l.Token, TTL: l.TTL, Mode: l.Mode}
}

// String encodes the handle as one word that is safe in shells and URLs.
func (h Handle) String() string {
	data, _ := json.Marshal(h) // cannot fail for strings and integers
	return handlePrefix + base64.RawURLEncoding.EncodeToString(data)
}

// ParseHandle decodes the result of [Handle.String]. It ignores surrounding
// whitespace.
func ParseHandle(text string) (Handle, error) {
	var h Handle
	encoded, ok := strings.CutPrefix(strings.TrimSpace(text), handlePrefix)
	data, err := base64.RawURLEncoding.DecodeString(encoded)
	if !ok || err != nil || json.Unmarshal(data, &h) != nil || !h.valid() {
		return Handle{}, invalidf("malformed or truncated lock handle")
	}
	return h, nil
}

func (h Handle) valid() bool {
	return checkKey(h.Key) == nil && h.Value != "" && h.Token > 0 && h.Mode <= Shared
}

func (h Handle) lease() driver.Lease {
	return driver.Lease{Key: h.Key, Owner: h.Value, Token: h.Token, TTL: h.TTL, Mode: h.Mode}
}

func (h Handle) event(kind EventKind) Event {
	return Event{Kind: kind, Key: h.Key, Value: h.Value, Token: h.Token, Mode: h.Mode, Time: time.Now(), TTL: h.TTL}
}

// ExtendHandle makes a lock last for at least ttl from now. It never shortens
// the lock. If the lock is no longer held, the error matches [ErrLost]. It sends
// one request; after [ErrIndeterminate] it may be called again.
func (m *Manager) ExtendHandle(ctx context.Context, h Handle, ttl time.Duration) error {
	err := m.extendHandle(ctx, h, ttl)
	if err == nil {
		e := h.event(EventExtended)
		e.Kept = max(ttl, m.props.MinTTL)
		m.observeLease(e)
	}
	return err
}

func (m *Manager) extendHandle(ctx context.Context, h Handle, ttl time.Duration) error {
	if err := checkTTL(ttl); err != nil {
		return m.wrap("extend", h.Key, err)
	}
	h.TTL = max(ttl, m.props.MinTTL)
	return m.wrap("extend", h.Key, m.callWithHandle(ctx, "extend", h, func(ctx context.Context) error {
		batch := []driver.Renewal{{Lease: h.lease(), Err: errNoResult}}
		m.backend.Extend(ctx, batch)
		return batch[0].Err
	}))
}

// ReleaseHandle releases a lock. If it has expired or was already released, the
// error matches [ErrLost], and no other holder is affected.
func (m *Manager) ReleaseHandle(ctx context.Context, h Handle) error {
	e := h.event(EventReleased)
	err := m.callWithHandle(ctx, "release", h, func(ctx context.Context) error {
		return m.backend.Release(ctx, h.lease())
	})
	if err == nil { // a loss does not say when or how the lease ended
		m.observeLease(e)
	}
	return m.wrap("release", h.Key, err)
}

func (m *Manager) callWithHandle(ctx context.Context, op string, h Handle, call func(context.Context) error) error {
	if err := m.checkHandles(); err != nil {
		return err
	}
	if !h.valid() {
		return invalidf("incomplete lock handle")
	}
	if err := m.enter(ctx); err != nil {
		return err
	}
	defer m.calls.Done()
	err := m.callStore(ctx, op, h.Key, call)
	if !storeerr.InDoubt(err) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrIndeterminate, err)
}

func (m *Manager) checkHandles() error {
	if m.props.SessionLeases {
		return unsupported("locks on %s end with the process that acquired them", m.props.Name)
	}
	return nil
}
