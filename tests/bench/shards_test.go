package main

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	dlmdriver "github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/memlock"
)

// In virtual time, a planned move leaves no gap, and a crash leaves one of at most the TTL and two polls.
func TestShardFigures(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := memlock.NewStore()
		var out strings.Builder
		open := func(context.Context) (dlmdriver.Backend, error) { return memlock.New(store, nil) }
		if err := reportShards(t.Context(), &out, open, 20, 4, 1); err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{
			`\| start \| 20 \| 20 \| 0 \|`, `\| join \| 4 \| 4 \| 0 \|`, `\| leave \| 4 \| 4 \| 0 \|`,
			`\| rolling deploy \| 20 \| 20 \| 0 \|`, `\| crash \| 5 \| 5 \| (9|1[0-6]),?\d{3} \|`, `At rest: [4-6][.\d]* requests`,
		} {
			if !regexp.MustCompile(want).MatchString(out.String()) {
				t.Errorf("the output does not match %s:\n%s", want, out.String())
			}
		}
	})
}
