package runner

import (
	"fmt"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
	"github.com/go-dlm/dlm/cmd/dlm/internal/supervise"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/memlock"
)

// loggingSystem is a System and its only Process. It logs what a job asks of them.
type loggingSystem struct {
	System
	Process
	began    time.Time
	schedule stop.Schedule
	log      []string
}

func (s *loggingSystem) Now() stop.Instant                   { return stop.Instant(time.Since(s.began)) }
func (s *loggingSystem) Reschedule(schedule stop.Schedule)   { s.schedule = schedule }
func (*loggingSystem) Notify(chan<- os.Signal, ...os.Signal) {}

func (s *loggingSystem) Start(spec supervise.Spec) (Process, error) {
	s.record("start", s.Now())
	s.schedule = spec.Schedule
	return s, nil
}

// Suspend also logs the signals that the supervisor will send if dlm stays suspended.
func (s *loggingSystem) Suspend() error {
	s.record("dlm suspends", s.Now())
	s.record("SIGTERM", s.schedule.Term)
	s.record("SIGKILL", s.schedule.Kill)
	return nil
}

func (s *loggingSystem) record(what string, at stop.Instant) {
	s.log = append(s.log, fmt.Sprintf("%s at %v", what, time.Duration(at)))
}

// After Ctrl-Z the supervisor is on its own, with the schedule of a fresh renewal.
func TestSuspensionBeginsWithARenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		manager, err := memlock.NewLockManager(memlock.NewStore(), nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer manager.Close(t.Context())
		lock, err := manager.Acquire(t.Context(), "k", 30*time.Second, nil)
		if err != nil {
			t.Fatal(err)
		}
		sys := &loggingSystem{began: time.Now()}
		req := &request{env: &Env{Store: new(dlmurl.Store)}, want: new(Lock), sys: sys, lock: lock}
		j := newJob(req, new(Command))
		if err := j.start("", nil); err != nil {
			t.Fatal(err)
		}
		time.Sleep(5 * time.Second)
		j.suspend()
		// The renewal is valid for 30s, less 1% and 1ms. The signals come 10s and 2s before that ends.
		want := []string{"start at 0s", "dlm suspends at 5s", "SIGTERM at 24.699s", "SIGKILL at 32.699s"}
		if !slices.Equal(sys.log, want) {
			t.Errorf("log:\n got %q\nwant %q", sys.log, want)
		}
	})
}
