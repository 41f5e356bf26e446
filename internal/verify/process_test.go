//go:build unix

package verify

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	_ "github.com/go-dlm/dlm/backends/sqlitelock"
)

func TestMain(m *testing.M) {
	ServeIfClient(func(ctx context.Context, target Target) (Client, error) {
		if strings.HasPrefix(target.URL, "echo:") {
			return nil, fmt.Errorf("%w: %s, arguments %q, decoded s3cret/word", dlm.ErrInvalid, target.URL, os.Args[1:])
		}
		return OpenURL(ctx, target)
	})
	os.Exit(m.Run())
}

func TestClientProcessesSurviveSignals(t *testing.T) {
	url := "sqlite://" + filepath.Join(t.TempDir(), "locks.db") + "?liveness_window=2s"
	run, err := Start(t.Context(), Config{URL: func(int) string { return url }, TTL: time.Second, Rate: 40})
	must(t, err)
	defer run.Close()
	if run.Restart(0) == nil {
		t.Error("restarted a running client")
	}
	resumeAfterExpiry := func(client int) error {
		time.Sleep(1500 * time.Millisecond)
		return run.Resume(client)
	}
	for client, steps := range [][2]func(int) error{{run.Kill, run.Restart}, {run.Terminate, run.Restart}, {run.Pause, resumeAfterExpiry}} {
		must(t, run.AwaitRecovery(t.Context()))
		end := run.Fault("signal")
		must(t, errors.Join(steps[0](client), steps[1](client)))
		end()
	}
	history := run.Finish(t.Context())
	r := Check(history)
	if r.Verdict != Pass || r.Faults != 3 || len(r.timeline.events(eventExit)) != 5 {
		t.Errorf("want a pass with 3 faults and 5 exits:\n%s", r)
	}

	var saved bytes.Buffer
	must(t, history.Write(&saved))
	history, err = ReadHistory(&saved)
	must(t, err)
	if again := Check(history); again.String() != r.String() {
		t.Errorf("the saved history gives\n%s\nwant\n%s", again, r)
	}
}

func TestStartErrorHasNoSecret(t *testing.T) {
	_, err := Start(t.Context(), Config{URL: func(int) string { return "echo://user:s3cret%2Fword@store" }})
	if want := "echo://user:xxxxx@store, arguments [], decoded xxxxx"; err == nil || !strings.HasSuffix(err.Error(), want) {
		t.Errorf("got %v, want it to end in %q", err, want)
	}
}
