package state

import (
	"time"

	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// Outstanding returns the last token, and the time until the last lease ends if
// none is renewed. That includes the leases that a pause is waiting out.
func (m *Machine) Outstanding() (token int64, lease time.Duration) {
	end := max(m.now, m.pausedUntil)
	for _, r := range m.table.Copy() {
		if r.Status == lockrules.Granted {
			end = max(end, r.Expires)
		}
	}
	return m.table.LastToken, end - m.now
}
