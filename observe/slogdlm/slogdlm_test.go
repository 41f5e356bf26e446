package slogdlm_test

import (
	"context"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/observe/slogdlm"
)

func TestRecords(t *testing.T) {
	const common = ` backend=redis key="a\nb" mode=exclusive`
	for want, e := range map[string]dlm.Event{
		`INFO msg="lock acquired"` + common + ` owner=o token=7 queued=true`:  {Kind: dlm.EventAcquired, Value: "o", Token: 7, Waited: true},
		`INFO msg="lock not acquired"` + common + ` error="context canceled"`: {Kind: dlm.EventAcquireFailed, Err: context.Canceled},
		`WARN msg="lock acquisition failed"` + common + ` error=EOF`:          {Kind: dlm.EventAcquireFailed, Err: io.EOF},
		`INFO msg="lock wait started"` + common:                               {Kind: dlm.EventWaiting},
		`INFO msg="lock released"` + common + ` duration=1s`:                  {Kind: dlm.EventReleased, Duration: time.Second},
		`WARN msg="lock release failed"` + common + ` error=EOF`:              {Kind: dlm.EventReleased, Err: io.EOF},
		`WARN msg="lock renewal failed"` + common + ` margin=1s`:              {Kind: dlm.EventExtendFailed, Margin: time.Second},
		`ERROR msg="lock lost"` + common + ` reason=gone`:                     {Kind: dlm.EventLost, Reason: dlm.ReasonGone},
		`WARN msg="lock released by force"` + common:                          {Kind: dlm.EventForced},
		`WARN msg="lock store call failed" backend=redis op=get key="a\nb"`:   {Kind: dlm.EventStoreError, Op: "get"},
		``: {Kind: dlm.EventExtended},
	} {
		var out strings.Builder
		e.Backend, e.Key = "redis", "a\nb"
		slogdlm.New(slog.New(slog.NewTextHandler(&out, nil))).Observe(e)
		if _, got, _ := strings.Cut(strings.TrimSpace(out.String()), "level="); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

type ownerHandler struct {
	slog.Handler
	owner string
}

func (h *ownerHandler) Handle(ctx context.Context, _ slog.Record) error {
	h.owner = dlm.OwnerFromContext(ctx)
	return nil
}

func TestHandlerGetsTheCallersContext(t *testing.T) {
	h := &ownerHandler{Handler: slog.Default().Handler()}
	slogdlm.New(slog.New(h)).ObserveAcquire(dlm.WithOwner(t.Context(), "job"), nil, dlm.Event{Kind: dlm.EventAcquireFailed})
	if h.owner != "job" {
		t.Errorf("the context's owner is %q, want job", h.owner)
	}
}
