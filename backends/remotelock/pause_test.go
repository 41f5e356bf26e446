package remotelock

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

var errPaused = apiconv.Tag(apiconv.NotApplied(errors.New("paused for a day")), apiconv.ErrGrantsPaused)

func TestPauseIsLogged(t *testing.T) {
	var log daemontest.Log
	store := hookedStore{daemontest.Memory(t, 0), func(context.Context) error { return errPaused }}
	b := open(t, Options{Logger: slog.New(slog.NewTextHandler(&log, nil))}, daemontest.Start(t, server.Config{Backend: store}).Addr)
	if _, err := b.Acquire(t.Context(), request); !errors.Is(err, apiconv.ErrGrantsPaused) {
		t.Fatalf("Acquire = %v, want the pause", err)
	}
	daemontest.WantText(t, log.String(), "level=WARN", "paused for a day")
}

func TestPauseIsLoggedOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		w := pauseWarner{logger: slog.New(slog.NewTextHandler(&log, nil))}
		var seconds []int
		for second := range 150 {
			w.observe(nil)
			w.observe(&driver.HeldError{})
			if second >= 10 {
				w.observe(errPaused)
				w.observe(errPaused)
			}
			for range strings.Lines(log.String()) {
				seconds = append(seconds, second)
			}
			log.Reset()
			time.Sleep(time.Second)
		}
		if want := []int{10, 70, 130}; !slices.Equal(seconds, want) {
			t.Errorf("warnings at the seconds %v, want %v", seconds, want)
		}
	})
}
