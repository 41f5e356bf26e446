package advisory

import (
	"context"
	"errors"
	"slices"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/batch"
)

const (
	maxBatchCalls = 64
	// maxBatchesInFlight lets the server start the next batch without waiting for us.
	maxBatchesInFlight = 2
)

// initBatches sets up batching for exclusive locks. Each call has its key's turn.
func (s *session) initBatches() {
	s.acquires = batch.New(batch.Config[acquireCall, int64]{
		Package: pgsql.Package, MaxCalls: maxBatchCalls, MaxInFlight: maxBatchesInFlight,
		One:  func(_ context.Context, call acquireCall) (int64, error) { return s.acquireOne(call) },
		Many: s.acquireMany,
	})
	s.releases = batch.New(batch.Config[*entry, struct{}]{
		Package: pgsql.Package, MaxCalls: maxBatchCalls, MaxInFlight: maxBatchesInFlight,
		One: func(_ context.Context, grant *entry) (struct{}, error) {
			return struct{}{}, s.releaseOne(grant, unlockExclusive)
		},
		Many: s.releaseMany,
	})
}

// acquireMany returns a token for each free key, and 0 for the others.
func (s *session) acquireMany(_ context.Context, calls []acquireCall) ([]int64, error) {
	rows, err := s.await(s.send(stAcquireMany, pgsql.Lists(calls, func(c acquireCall) []string {
		return []string{pgsql.Int(c.key.number), pgsql.Hex(c.Key), pgsql.Hex(c.Owner)}
	})...))
	if err != nil {
		if err = s.undo(err, calls...); errors.Is(err, driver.ErrNotApplied) {
			err = batch.ErrSendAlone
		}
		return nil, err
	}
	tokens := make([]int64, len(calls))
	for _, cells := range rows {
		row := &pgsql.Scanner{Row: cells}
		number, token := row.Int(), row.Int()
		i := slices.IndexFunc(calls, func(c acquireCall) bool { return c.key.number == number })
		if row.Err != nil || i < 0 {
			return nil, s.abort(pgsql.ErrUnexpected)
		}
		tokens[i] = token
	}
	return tokens, nil
}

// releaseMany reads the queues in a statement after the unlock; see adv_release_v1.
// Releases are idempotent, so they are repeated alone after any failure.
func (s *session) releaseMany(_ context.Context, grants []*entry) ([]struct{}, error) {
	args := pgsql.Lists(grants, func(e *entry) []string { return []string{pgsql.Int(e.key.number), pgsql.Int(e.id)} })
	rows, err := s.await(s.pipe.send(step{stDeleteMany, args}, step{stUnlockMany, args[:1]}, step{stWakeMany, args[:1]}))
	if err != nil {
		return nil, batch.ErrSendAlone
	}
	if len(rows) == 0 || !(&pgsql.Scanner{Row: rows[0]}).Bool() {
		return nil, partlyApplied(s.abort(errWrongSession))
	}
	return make([]struct{}, len(grants)), nil
}
