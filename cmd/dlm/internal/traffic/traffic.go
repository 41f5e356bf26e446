// Package traffic tells a slow server from a dead one by the data that this process
// receives, whatever the protocol.
package traffic

// Conn is the state of one TCP connection.
type Conn struct {
	// ID differs between the connections of a process.
	ID uint64
	// Received counts the bytes that have arrived.
	Received uint64
}

// settled is in how many samples a connection must have been before its data counts. A
// server that hangs on every request may still complete the handshake of each retry.
const settled = 2

// Monitor compares samples from [Connections]. The zero value is ready to use.
type Monitor struct{ known map[uint64]history }

type history struct {
	samples  int
	received uint64
}

// Progressed takes a sample, and reports whether a settled connection has received data
// since the previous one.
func (m *Monitor) Progressed(conns []Conn) bool {
	progressed := false
	known := make(map[uint64]history, len(conns))
	for _, c := range conns {
		old := m.known[c.ID]
		if old.samples >= settled && c.Received > old.received {
			progressed = true
		}
		known[c.ID] = history{old.samples + 1, c.Received}
	}
	m.known = known
	return progressed
}
