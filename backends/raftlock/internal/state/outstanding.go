package state

import "time"

// Outstanding returns the last token, and the time until the last lease ends if
// none is renewed. That includes the leases that a pause is waiting out.
func (m *Machine) Outstanding() (token int64, lease time.Duration) {
	return m.table.LastToken, max(m.now, m.pausedUntil, m.table.LastExpiry()) - m.now
}
