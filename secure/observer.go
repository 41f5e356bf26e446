package secure

// EventKind is the kind of an [Event].
type EventKind uint8

// The kinds of events. Each EventAdmitted is followed by one EventGranted or
// EventFailed, and each EventGranted by one EventEnded. Gauges derived from events
// can lag; [Manager.Stats] is always exact.
const (
	// EventDenied: the policy denied a call. With ReasonWait, an EventFailed
	// follows.
	EventDenied EventKind = iota + 1
	// EventAdmitted: an acquisition was passed to the wrapped manager.
	EventAdmitted
	// EventGranted: an admitted acquisition succeeded.
	EventGranted
	// EventFailed: an admitted acquisition failed.
	EventFailed
	// EventEnded: a lock was released or lost. It is delivered asynchronously.
	EventEnded
)

// Event describes a decision of the policy or the end of a lock. Client and Key
// are untrusted input, truncated as in [DeniedError]. Do not use them as metric
// labels.
type Event struct {
	Kind   EventKind
	Client string
	Key    string
	// Reason is set for EventDenied.
	Reason Reason
}

// Observer receives a [Manager]'s events, for metrics and logs. The wrapped
// manager's [dlm.Observer] has more detail about the locks.
//
// Observe is called concurrently. EventEnded arrives on a goroutine of its own,
// and the other events block the caller until Observe returns. Observe may call
// the manager. Its panics are discarded.
type Observer interface {
	Observe(Event)
}

// observe tells the observer, and shields the caller from it.
func (g *gate) observe(e Event) {
	if g.policy.Observer == nil {
		return
	}
	defer func() { _ = recover() }()
	g.policy.Observer.Observe(e)
}

// Stats holds the current counts for all clients together.
type Stats struct {
	// Held is the number of locks held, including each re-entry.
	Held int
	// Waiting is the number of acquisitions in progress.
	Waiting int
	// Clients is the number of clients tracked; see Policy.MaxClients.
	Clients int
}
