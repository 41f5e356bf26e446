package cas

// UseExactTickets makes tickets lapse exactly as on the other stores.
func (b *Backend) UseExactTickets() { b.exactTickets = true }
