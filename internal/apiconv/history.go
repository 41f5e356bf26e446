package apiconv

import (
	"cmp"
	"strings"
	"time"
	"unicode"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/history"
)

// MaxNoteLen bounds the text that a caller adds to the history.
const MaxNoteLen = 256

// Note makes a caller's text one line of at most [MaxNoteLen] bytes.
func Note(s string) string {
	s = strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, s)
	return strings.TrimSpace(strings.ToValidUTF8(s[:min(len(s), MaxNoteLen)], ""))
}

func encodeTime(t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	return timestamppb.New(t)
}

func decodeTime(t *timestamppb.Timestamp) time.Time {
	if t == nil {
		return time.Time{}
	}
	return t.AsTime().Local()
}

// EncodeExitStatus converts an exit status, which may be nil.
func EncodeExitStatus(status *int) *int32 {
	if status == nil {
		return nil
	}
	return new(int32(*status))
}

// DecodeExitStatus is the inverse of EncodeExitStatus.
func DecodeExitStatus(status *int32) *int {
	if status == nil {
		return nil
	}
	return new(int(*status))
}

// EncodeQuery converts a query.
func EncodeQuery(q history.Query) *dlmv1.QueryRequest {
	return &dlmv1.QueryRequest{
		Key: q.Key, Prefixes: q.Prefixes, Holder: q.Holder, Search: q.Search, Since: encodeTime(q.Since), Until: encodeTime(q.Until),
		Lost: q.Lost, Limit: Count(q.Limit), After: q.After,
	}
}

// DecodeQuery is the inverse of EncodeQuery.
func DecodeQuery(q *dlmv1.QueryRequest) history.Query {
	return history.Query{
		Key: q.GetKey(), Prefixes: q.GetPrefixes(), Holder: q.GetHolder(), Search: q.GetSearch(),
		Since: decodeTime(q.GetSince()), Until: decodeTime(q.GetUntil()), Lost: q.GetLost(), Limit: int(q.GetLimit()), After: q.GetAfter(),
	}
}

// CheckQuery validates a query, and checks the encoding and size of its strings.
func CheckQuery(q history.Query) error {
	const maxPrefixes, maxTextLen, maxAfterLen = 64, 512, 4096
	if len(q.Prefixes) > maxPrefixes {
		return Invalidf("prefixes has %d entries, must have at most %d", len(q.Prefixes), maxPrefixes)
	}
	errs := Map(q.Prefixes, func(prefix string) error { return CheckText("prefix", prefix, maxTextLen) })
	return cmp.Or(append(errs, CheckText("key", q.Key, maxTextLen), CheckText("holder", q.Holder, maxTextLen),
		CheckText("search", q.Search, maxTextLen), CheckText("after", q.After, maxAfterLen), q.Validate())...)
}

// EncodePage converts the result of a query.
func EncodePage(p history.Page) *dlmv1.QueryResponse {
	return &dlmv1.QueryResponse{
		Holds: Map(p.Holds, encodeHold), NextAfter: p.Next, Complete: p.Complete,
		Gaps: Map(p.Gaps, func(g history.Gap) *dlmv1.Gap {
			return &dlmv1.Gap{Kind: string(g.Kind), From: encodeTime(g.From), To: encodeTime(g.To), Holds: g.Holds}
		}),
	}
}

// DecodePage is the inverse of EncodePage.
func DecodePage(p *dlmv1.QueryResponse) history.Page {
	return history.Page{
		Holds: Map(p.GetHolds(), decodeHold), Next: p.GetNextAfter(), Complete: p.GetComplete(),
		Gaps: Map(p.GetGaps(), func(g *dlmv1.Gap) history.Gap {
			return history.Gap{Kind: history.GapKind(g.Kind), From: decodeTime(g.From), To: decodeTime(g.To), Holds: g.Holds}
		}),
	}
}

func encodeHold(h history.Hold) *dlmv1.Hold {
	return &dlmv1.Hold{
		Key: text(h.Key), Token: h.Token, Owner: text(h.Owner), Label: text(h.Label), Client: text(h.Client), Mode: encodeMode(h.Mode),
		Permits: Count(h.Permits), Ttl: durationpb.New(h.TTL), Waited: durationpb.New(h.Waited),
		Start: encodeTime(h.Start), End: encodeTime(h.End), Outcome: string(h.Outcome), Presumed: h.Presumed,
		Reason: text(h.Reason), ForcedBy: text(h.ForcedBy), ExitStatus: EncodeExitStatus(h.ExitStatus),
		StartUnknown: h.StartUnknown, Expires: encodeTime(h.Expires), Planned: h.Planned,
	}
}

func decodeHold(h *dlmv1.Hold) history.Hold {
	return history.Hold{
		Key: h.Key, Token: h.Token, Owner: h.Owner, Label: h.Label, Client: h.Client, Mode: DecodeMode(h.Mode),
		Permits: int(h.Permits), TTL: h.Ttl.AsDuration(), Waited: h.Waited.AsDuration(),
		Start: decodeTime(h.Start), End: decodeTime(h.End), Outcome: history.Outcome(h.Outcome), Presumed: h.Presumed,
		Reason: h.Reason, ForcedBy: h.ForcedBy, ExitStatus: DecodeExitStatus(h.ExitStatus),
		StartUnknown: h.StartUnknown, Expires: decodeTime(h.Expires), Planned: h.Planned,
	}
}
