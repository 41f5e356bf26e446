package cas

import "time"

// UseExactTickets makes tickets lapse exactly as on the other stores.
func (b *Backend) UseExactTickets() { b.exactTickets = true }

// Sweep deletes the records that were abandoned at this time.
func (b *Backend) Sweep(asOf time.Time) { b.sweep(asOf) }
