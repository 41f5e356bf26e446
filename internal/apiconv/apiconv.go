// Package apiconv converts between the types of package driver and the messages
// of the daemon's API. All decoders accept nil messages.
package apiconv

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/go-dlm/dlm"
	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
)

// Limits of the protocol. MaxSteps leases, or half as many claims, always fit in
// MaxMessageBytes.
const (
	MaxMessageBytes = 256 << 10
	MaxSteps        = 256
	MaxOwnerLen     = 256 // also of a manager's name
	MaxPartyLen     = 64
	MaxPermits      = 1 << 30
	MaxPage         = 1000
)

// Map applies f to each element. It returns nil for an empty slice.
func Map[A, B any](in []A, f func(A) B) []B {
	out := slices.Grow([]B(nil), len(in))
	for _, a := range in {
		out = append(out, f(a))
	}
	return out
}

// text makes a string from the store fit for protobuf, which requires UTF-8.
func text(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }

// Count converts a count without overflow.
func Count(n int) int32 { return int32(min(max(n, -1), math.MaxInt32)) }

func encodeMode(m driver.Mode) dlmv1.Mode { return dlmv1.Mode(m) + dlmv1.Mode_MODE_EXCLUSIVE }

// DecodeMode maps an unknown mode to a value that is neither Exclusive nor Shared.
func DecodeMode(m dlmv1.Mode) driver.Mode {
	switch m {
	case dlmv1.Mode_MODE_UNSPECIFIED, dlmv1.Mode_MODE_EXCLUSIVE:
		return driver.Exclusive
	case dlmv1.Mode_MODE_SHARED:
		return driver.Shared
	}
	return math.MaxUint8
}

// EncodeRequest converts a request.
func EncodeRequest(r driver.Request) *dlmv1.Claim {
	return &dlmv1.Claim{
		Key: r.Key, Owner: r.Owner, Ttl: durationpb.New(r.TTL), Mode: encodeMode(r.Mode), Permits: Count(r.Limit),
		Enqueue: r.Enqueue, Manager: r.Manager, Party: []byte(r.Party),
	}
}

// DecodeRequest is the inverse of EncodeRequest.
func DecodeRequest(c *dlmv1.Claim) driver.Request {
	return driver.Request{
		Key: c.GetKey(), Owner: c.GetOwner(), TTL: c.GetTtl().AsDuration(), Mode: DecodeMode(c.GetMode()),
		Limit: int(c.GetPermits()), Enqueue: c.GetEnqueue(), Manager: c.GetManager(), Party: string(c.GetParty()),
	}
}

// EncodeLease converts a lease.
func EncodeLease(l driver.Lease) *dlmv1.Lease {
	return &dlmv1.Lease{
		Key: l.Key, Owner: l.Owner, Token: l.Token, Ttl: durationpb.New(l.TTL), Mode: encodeMode(l.Mode), Age: durationpb.New(l.Age),
	}
}

// DecodeLease is the inverse of EncodeLease.
func DecodeLease(l *dlmv1.Lease) driver.Lease {
	return driver.Lease{
		Key: l.GetKey(), Owner: l.GetOwner(), Token: l.GetToken(), TTL: l.GetTtl().AsDuration(),
		Mode: DecodeMode(l.GetMode()), Age: l.GetAge().AsDuration(),
	}
}

// EncodeEvent converts an event.
func EncodeEvent(e driver.Event) *dlmv1.Event {
	return &dlmv1.Event{Kind: dlmv1.Event_Kind(e.Kind), Ticket: e.Ticket, Lease: EncodeLease(e.Lease), Error: EncodeError(e.Err)}
}

// DecodeEvent is the inverse of EncodeEvent. An unknown kind becomes a wake-up.
func DecodeEvent(e *dlmv1.Event) driver.Event {
	kind := e.GetKind()
	if kind < dlmv1.Event_KIND_UP || kind > dlmv1.Event_KIND_LOST {
		kind = dlmv1.Event_KIND_WAKE
	}
	return driver.Event{Kind: driver.EventKind(kind), Ticket: e.GetTicket(), Lease: DecodeLease(e.GetLease()), Err: DecodeError(e.GetError())}
}

// EncodeHolder converts a holder.
func EncodeHolder(h driver.HolderInfo) *dlmv1.Holder {
	return &dlmv1.Holder{
		Owner: text(h.Owner), Token: h.Token, Mode: encodeMode(h.Mode), Ttl: durationpb.New(h.TTL),
		Held: durationpb.New(h.Held), Remaining: durationpb.New(h.Remaining),
	}
}

// DecodeHolder is the inverse of EncodeHolder.
func DecodeHolder(h *dlmv1.Holder) driver.HolderInfo {
	return driver.HolderInfo{
		Owner: h.GetOwner(), Token: h.GetToken(), Mode: DecodeMode(h.GetMode()), TTL: h.GetTtl().AsDuration(),
		Held: h.GetHeld().AsDuration(), Remaining: h.GetRemaining().AsDuration(),
	}
}

// EncodeKeyInfo converts the description of a key.
func EncodeKeyInfo(k driver.KeyInfo) *dlmv1.KeyInfo {
	return &dlmv1.KeyInfo{
		Key: text(k.Key), Permits: Count(k.Limit), Holders: Map(k.Holders, EncodeHolder),
		Waiters: Map(k.Waiters, func(w driver.WaiterInfo) *dlmv1.Waiter {
			return &dlmv1.Waiter{Owner: text(w.Owner), Mode: encodeMode(w.Mode), Waiting: durationpb.New(w.Waiting)}
		}),
	}
}

// DecodeKeyInfo is the inverse of EncodeKeyInfo.
func DecodeKeyInfo(k *dlmv1.KeyInfo) driver.KeyInfo {
	return driver.KeyInfo{
		Key: k.GetKey(), Limit: int(k.GetPermits()), Holders: Map(k.GetHolders(), DecodeHolder),
		Waiters: Map(k.GetWaiters(), func(w *dlmv1.Waiter) driver.WaiterInfo {
			return driver.WaiterInfo{Owner: w.GetOwner(), Mode: DecodeMode(w.GetMode()), Waiting: w.GetWaiting().AsDuration()}
		}),
	}
}

// EncodeProperties converts the properties of a store without session leases.
func EncodeProperties(p driver.Properties) *dlmv1.Properties {
	return &dlmv1.Properties{
		Store: p.Name, ClockTokens: p.Tokens == driver.TokensClock, MinTtl: durationpb.New(p.MinTTL),
		LivenessWindow: durationpb.New(p.LivenessWindow), PollInterval: durationpb.New(p.PollInterval),
		FairQueue: p.FairQueue, SharedMode: p.SharedMode, Permits: p.Permits, Downgrade: p.Downgrade,
		MultiAcquire: p.MultiAcquire, Resize: p.Resize, Deadlocks: p.Deadlocks,
	}
}

// DecodeProperties is the inverse of EncodeProperties.
func DecodeProperties(p *dlmv1.Properties) driver.Properties {
	tokens := driver.TokensStrict
	if p.GetClockTokens() {
		tokens = driver.TokensClock
	}
	return driver.Properties{
		Name: p.GetStore(), Tokens: tokens, MinTTL: p.GetMinTtl().AsDuration(),
		LivenessWindow: p.GetLivenessWindow().AsDuration(), PollInterval: p.GetPollInterval().AsDuration(),
		FairQueue: p.GetFairQueue(), SharedMode: p.GetSharedMode(), Permits: p.GetPermits(), Downgrade: p.GetDowngrade(),
		MultiAcquire: p.GetMultiAcquire(), Resize: p.GetResize(), Deadlocks: p.GetDeadlocks(),
	}
}

// EncodeFinding converts a finding.
func EncodeFinding(f driver.Finding) *dlmv1.Finding {
	return &dlmv1.Finding{Check: f.Check, Severity: f.Severity.String(), Server: text(f.Server), Detail: text(f.Detail), Fix: text(f.Fix)}
}

// DecodeFinding is the inverse of EncodeFinding. An unknown severity is critical.
func DecodeFinding(f *dlmv1.Finding) driver.Finding {
	severity := driver.SeverityOK
	for severity < driver.SeverityCritical && severity.String() != f.GetSeverity() {
		severity++
	}
	return driver.Finding{Check: f.GetCheck(), Severity: severity, Server: f.GetServer(), Detail: f.GetDetail(), Fix: f.GetFix()}
}

// CheckText requires UTF-8 of at most maxLen bytes.
func CheckText(field, value string, maxLen int) error {
	switch {
	case len(value) > maxLen:
		return Invalidf("%s has %d bytes, must have at most %d", field, len(value), maxLen)
	case !utf8.ValidString(value):
		return Invalidf("%s is not valid UTF-8", field)
	}
	return nil
}

// CheckNames checks the encoding and size of a key and an owner.
func CheckNames(key, owner string) error {
	return cmp.Or(CheckText("key", key, dlm.MaxKeyLen), CheckText("owner", owner, MaxOwnerLen))
}

// CheckRequest checks the encoding and size of a request's strings.
func CheckRequest(r driver.Request) error {
	if len(r.Party) > MaxPartyLen {
		return Invalidf("party has %d bytes, must have at most %d", len(r.Party), MaxPartyLen)
	}
	return cmp.Or(CheckNames(r.Key, r.Owner), CheckText("manager", r.Manager, MaxOwnerLen))
}
