package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/shard"
)

var (
	storedTag  = regexp.MustCompile(`\+(item|pool|once|run|takeover|standby|count|rank)|~[A-Z2-7]{8}|shards=`)
	randomPart = regexp.MustCompile(`/[A-Z2-7]{26}`)
)

func wantPlainWords(t *testing.T, what, text string, phrases ...string) {
	t.Helper()
	if tag := storedTag.FindString(text); tag != "" {
		t.Errorf("%s shows %s:\n%s", what, tag, text)
	}
	for _, phrase := range phrases {
		if !strings.Contains(randomPart.ReplaceAllString(text, "/ID"), phrase) {
			t.Errorf("%s lacks %q:\n%s", what, phrase, text)
		}
	}
}

// watchKey starts dlm watch, and returns a function that reads its next line.
func watchKey(t *testing.T, store, key string) func() string {
	out, next := lines(t)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan int)
	m := &Main{Out: out, Err: io.Discard, LookupEnv: func(string) (string, bool) { return "", false }}
	go func() { ended <- m.Run(ctx, []string{"watch", key, "--backend", store, "--interval", "10ms"}) }()
	t.Cleanup(func() {
		cancel()
		<-ended
	})
	return next
}

func TestHoldersAreInPlainWords(t *testing.T) {
	t.Parallel()
	member := shard.NewName("web")
	for _, c := range []struct {
		label, role string
	}{
		{"web+item", "pool item"},
		{"web+count:2+pool", "pool queue"},
		{"web+once", "minimum hold"},
		{"web+run:3600s", "running job"},
		{"web+takeover:60s", "finished job"},
		{string(member), "shard"},
		{member.MemberLabel(2), "group member"},
	} {
		t.Run(c.role, func(t *testing.T) {
			t.Parallel()
			store := newStore(t)
			lock := acquire(t, manager(t, store), "k", &dlm.AcquireOptions{Label: c.label})
			cell := "web/ID(" + strings.ReplaceAll(c.role, " ", "-") + ")"
			for _, args := range [][]string{{"ls"}, {"get", "k"}} {
				out := ok(t, store, args...)
				wantPlainWords(t, args[0], out, cell)
				if rows := fields(out); !slices.Equal(rows[0], lockColumns) || len(rows[1]) != len(lockColumns) {
					t.Errorf("a script cannot split the columns of %s:\n%s", args[0], out)
				}
			}
			wantPlainWords(t, "watch", watchKey(t, store, "k")(), "held by "+cell)
			if got := get(t, store, "k").Holders[0]; got.Owner != lock.Value || got.Name != "web" || got.Role != c.role {
				t.Errorf("the JSON has %+v, want the owner %s with its name and role", got, lock.Value)
			}
			env := map[string]string{"DLM_BACKEND": store}
			_, _, refusal := call(t.Context(), env, "acquire", "--ttl=1m", "-n", "k")
			wantPlainWords(t, "a refusal", refusal, "held by web/ID (")
			_, _, removal := call(t.Context(), env, "release", "--force", "k")
			wantPlainWords(t, "a forced release", removal, "owner web/ID (")
		})
	}
}

func TestStandbysAreVisible(t *testing.T) {
	t.Parallel()
	h := newHome(t)
	store := "sqlite://" + strings.TrimSuffix(h.journal(), journalSuffix)
	runner := h.hold("--takeover", "1h", "--label", "first")
	next := watchKey(t, store, "k")
	wantPlainWords(t, "watch", next(), "(running-job)", "; 0 waiting\n")

	standby := h.start("run", "--takeover", "1h", "--label", "second", "k", "true")
	wantPlainWords(t, "the wait message", standby.says("waiting for"), "held by first@", " (job with takeover)")
	wantPlainWords(t, "watch", next(), "; 0 waiting and 1 standing by\n")
	wantPlainWords(t, "ls", h.ok("ls"), "k/standbys  second@", "/ID(standby)")
	wantPlainWords(t, "get", h.ok("get", "k"), "\nSTANDBY ", "\nsecond@")
	if got := get(t, store, "k"); len(got.Standbys) != 1 || !strings.HasPrefix(got.Standbys[0].Name, "second@") || len(got.Waiters) != 0 {
		t.Errorf("the JSON has %+v, want one standby and no waiter", got)
	}
	if out := h.ok("ls", "--json"); !strings.Contains(out, `"standbys":[{"owner":"second@`) {
		t.Errorf("the JSON of ls lacks the standby: %s", out)
	}

	standby.signal(syscall.SIGTERM)
	standby.expect(143)
	wantPlainWords(t, "watch", next(), "; 0 waiting\n")
	runner.signal(syscall.SIGTERM)
	runner.wait()
	out := h.ok("history")
	wantPlainWords(t, "history", out, "/ID(job-with-takeover)", "/ID(standby)")
	pasted := regexp.MustCompile(`second@\S+`).FindString(out)
	if holds := h.holds("--holder", pasted); len(holds) != 1 || holds[0].Role != "standby" {
		t.Errorf("--holder %s finds %+v", pasted, holds)
	}
}

// Scripts read these. A change needs a note under "Upgrading" in the changelog.
func TestColumnsAndDefaultOwnerAreStable(t *testing.T) {
	t.Parallel()
	h := newHome(t)
	p := h.start("acquire", "--ttl=1h", "default")
	p.expect(0)
	for command, want := range map[string]string{
		"history": "START DURATION EXIT OUTCOME KEY HOLDER MODE TOKEN WAITED REASON",
		"ls":      "KEY HOLDER TOKEN MODE HELD REMAINING WAITING",
	} {
		if got := strings.Join(fields(h.ok(command))[0], " "); got != want {
			t.Errorf("dlm %s has the columns %s, want %s", command, got, want)
		}
	}
	host, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	got := randomPart.ReplaceAllString(fields(h.ok("get", "default"))[1][1], "/ID")
	if want := fmt.Sprintf("%s:%d/ID", host, p.Process.Pid); got != want {
		t.Errorf("the default owner is %s, want %s", got, want)
	}
}
