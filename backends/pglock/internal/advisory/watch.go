package advisory

import (
	"cmp"
	"context"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
)

// Listen implements [driver.Notifier]. Each new session sends EventUp again.
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	if err := b.Connect(ctx); err != nil {
		return cmp.Or(ctx.Err(), err)
	}
	return b.hub.Listen(ctx, manager, handle)
}

// onNotification handles "w TICKET" from adv_wake_v1 and "f TOKEN" from adv_force_v1.
func (s *session) onNotification(payload string) {
	fields := pgsql.Split(payload, " ")
	kind, id := fields.Text(), fields.Int()
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	switch e := s.entries[id]; {
	case e == nil:
	case kind == "w" && !e.granted:
		e.wakeLocked()
		s.b.hub.Send(e.manager, events.Wake(e.key.name, e.req.Owner))
	case kind == "f" && e.granted:
		s.b.tasks.Go(func() { s.revoke(e, true) })
	}
}
