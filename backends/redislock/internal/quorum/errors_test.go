package quorum

import (
	"context"
	"io"
	"testing"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// One node has responded in each case, so the call may have had an effect.
func TestUndecidedCallReportsADuplicateServer(t *testing.T) {
	for finder, duplicate := range map[string]error{
		"round": &server.Error{Problem: server.ProblemSameServer},
		"setup": storeerr.NotApplied(server.Permanent(server.ProblemSameServer, nil, "")),
	} {
		for third, err := range map[string]*undecidedError{
			"is down":      {responses: 1, errs: []error{io.EOF, duplicate}},
			"times out":    {responses: 1, errs: []error{duplicate, context.DeadlineExceeded}},
			"is pending":   {responses: 1, errs: []error{duplicate}, pending: 1},
			"is abandoned": {responses: 1, errs: []error{duplicate}, pending: 1, cancelled: true},
		} {
			if problem := server.ProblemOf(err); problem != server.ProblemSameServer || !mayHaveEffect(err) {
				t.Errorf("the %s finds it, and the third node %s: problem %q, may have an effect: %t", finder, third, problem, mayHaveEffect(err))
			}
		}
	}
}
