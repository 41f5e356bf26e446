package memlock

// Keys is how many keys the backend's store has an entry for.
func Keys(b *Backend) int {
	b.store.mu.Lock()
	defer b.store.mu.Unlock()
	return b.store.table.Size().Keys
}

// Parties is how many parties the backend's store takes for waiting.
func Parties(b *Backend) int {
	b.store.mu.Lock()
	defer b.store.mu.Unlock()
	return b.store.table.Size().Parties
}
