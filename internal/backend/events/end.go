package events

// Backlog returns the number of queued events of a manager's subscription.
func (h *Hub) Backlog(manager string) int {
	h.mu.Lock()
	defer h.mu.Unlock()
	if s := h.subscriptions[manager]; s != nil {
		return len(s.queue)
	}
	return 0
}

// End ends a manager's subscription, if any, with err, after its queued events.
func (h *Hub) End(manager string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if s := h.subscriptions[manager]; s != nil {
		s.fail(err)
		delete(h.subscriptions, manager)
	}
}
