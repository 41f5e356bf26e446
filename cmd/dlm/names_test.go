package main

import (
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

func TestEveryIntegerFlagIsDecimal(t *testing.T) {
	t.Parallel()
	var names []string
	var visit func(*cobra.Command)
	visit = func(cmd *cobra.Command) {
		cmd.LocalFlags().VisitAll(func(flag *pflag.Flag) {
			if !strings.Contains(flag.Value.Type(), "int") {
				return
			}
			names = append(names, flag.Name)
			for text, want := range map[string]string{"010": "10", "08": "8", "000": "0", "-010": "-10", " 12\r": "12", "0x10": "16", "1_000": "1000"} {
				if err := flag.Value.Set(text); err != nil || flag.Value.String() != want {
					t.Errorf("%s --%s %q: got %v, %v, want %s", cmd.CommandPath(), flag.Name, text, flag.Value, err, want)
				}
			}
			for _, text := range []string{"", "1 0", "1,000", "1\n2", "1.5"} {
				if flag.Value.Set(text) == nil {
					t.Errorf("%s --%s accepts %q", cmd.CommandPath(), flag.Name, text)
				}
			}
		})
		for _, sub := range cmd.Commands() {
			visit(sub)
		}
	}
	visit((&app{Main: NewMain()}).root())
	if !slices.Contains(names, "shards") {
		t.Errorf("found only %q", names)
	}
}

func TestItemLists(t *testing.T) {
	t.Parallel()
	for _, list := range []string{
		"0,1,2", " 0, 1 ,2 ", "0\n1\n2", "0\n1\n2\n", "0\r\n1\r\n2\r", "0\r1\r2", "\ufeff0\n\n 1\n2\u200b", "0,\n1,\n2\n", "0,1\n2",
	} {
		if items, err := parseItems([]string{list}, false); err != nil || !slices.Equal(items, []string{"0", "1", "2"}) {
			t.Errorf("%q: got %q, %v", list, items, err)
		}
	}
	for _, list := range []string{"a", "eu-1", "2026-12", "Tesla T4,Tesla V100", "[::1]:80,[::2]:80", "0-3,4-7"} {
		if items, err := parseItems([]string{list}, false); err != nil || strings.Join(items, ",") != list {
			t.Errorf("%q: got %q, %v", list, items, err)
		}
	}
	for _, list := range []string{"", "\n", "a,,b", "a,", "\ufeff"} {
		if items, err := parseItems([]string{list}, false); err == nil {
			t.Errorf("%q: got %q", list, items)
		}
	}
	for _, list := range []string{
		"0 1 2", "0\t1", "0;1", "0-3", "0..3", "{0..3}", "gpu{0..3}", "{0,1}", `["a","b"]`, "a\tx,b\ty", "$GPUS", "$(GPUS)",
		"0-3,6", "gpu[0-3]", "cpu,gpu{0..3}", `"a","b"`, "'a,b'",
	} {
		if items, err := parseItems([]string{list}, false); err == nil {
			t.Errorf("%q: got %q", list, items)
		}
		if items, err := parseItems([]string{list}, true); err != nil || strings.Join(items, ",") != list {
			t.Errorf("%q with --verbatim: got %q, %v", list, items, err)
		}
	}
}

func TestAnyTakesOneItemPerLine(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	acquire(t, manager(t, store), "gpus/0", nil)
	if code, out, msg := runDLM(t, store, "run", "--any", "0\n1\n2\n3", "gpus", "-c", `echo "$DLM_KEY"`); code != 0 || out != "gpus/1\n" {
		t.Errorf("exit code %d: %q, %s", code, out, msg)
	}
}

func TestKeyWithDebrisIsRefused(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	env := map[string]string{"DLM_BACKEND": store}
	for _, key := range []string{"k\r", "k\n", " k", "k ", "\ufeffk", "a-\ufeffk", "k\u00a0", "k\u200b", "a\nb", "a\r-b", "k\t"} {
		for _, args := range [][]string{
			{"acquire", key},
			{"run", key, "true"},
			{"run", "--any=a", key, "true"},
			{"run", "--shards=2", key, "true"},
			{"run", "--takeover=1h", key, "true"},
		} {
			if code, _, msg := call(t.Context(), env, args...); code != 64 || !isMessage(msg, "--verbatim") {
				t.Fatalf("%q: exit code %d: %s", args, code, msg)
			}
		}
		ok(t, store, "acquire", "-q", "--verbatim", "--ttl=1h", key)
		if len(get(t, store, key).Holders) != 1 {
			t.Errorf("--verbatim did not lock %q", key)
		}
	}
}

func TestIncompleteKeyWarns(t *testing.T) {
	t.Parallel()
	env := map[string]string{"DLM_BACKEND": newStore(t)}
	for key, warns := range map[string]bool{
		"deploy-": true, "backup@": true, "app::sync": true, ":sync": true, "env/": true, "job-$HOST": true, "job-$(POD)": true, "${X}": true,
		"deploy": false, "two words": false, "/var/lock/job": false, "https://example.com/a": false, "order:{42}": false,
	} {
		for flag, silent := range map[string]bool{"--no-wait": false, "-q": true, "--verbatim": true} {
			code, _, msg := call(t.Context(), env, "acquire", "--shared", flag, key)
			if code != 0 || strings.Contains(msg, "warning: KEY") != (warns && !silent) {
				t.Errorf("%s %q: exit code %d: %s", flag, key, code, msg)
			}
		}
	}
}

func TestDebrisInNamesOfURL(t *testing.T) {
	t.Parallel()
	const refused, warned, accepted = "refused", "warned", "accepted"
	for url, want := range map[string]string{
		"redis://h?prefix= app":           refused,
		"redis://h?prefix=app &db=1":      refused,
		"redis://h?prefix=\ufeffapp":      refused,
		"mysql://u@h/db?prefix=\u00a0app": refused,
		"etcd://h/app ?waiter_ttl=5s":     refused,
		"etcd://h/ app":                   refused,
		"zk://h/a\u200b/b":                refused,
		"sqlite:///var/\ufeffa.db":        refused,
		"redis://h?prefix=":               warned,
		"postgres://h/db?prefix=":         warned,
		"zk://h?root=":                    warned,
		"redis://h?prefix=$APP":           warned,
		"etcd://h/${APP}":                 warned,
		"redis://h?prefix=app%0D":         warned,
		"redis://h?prefix=app%20":         accepted,
		"redis://h?prefix=%24APP":         accepted,
		"redis://:$SECRET@h/1?prefix=a:":  accepted,
		"etcd://h/two words/":             accepted,
		"host=h dbname=app":               accepted,
		"/var/lib/dlm /locks.db":          accepted,
	} {
		var msg strings.Builder
		a := &app{Main: &Main{Err: &msg, LookupEnv: func(string) (string, bool) { return "", false }}}
		a.root()
		got := accepted
		if _, err := a.parseStore(url, "DLM_BACKEND"); err != nil && strings.Contains(err.Error(), "selects other locks") {
			got = refused
		} else if err != nil {
			got = err.Error()
		} else if msg.Len() > 0 {
			got = warned
		}
		if got != want {
			t.Errorf("%q: %s, want %s: %s", url, got, want, &msg)
		}
	}
}
