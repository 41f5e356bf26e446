package daemon_test

import (
	"testing"
)

func TestLifetimeNeedsAUnit(t *testing.T) {
	t.Parallel()
	args := []string{"cluster", "init", t.TempDir(), "--node", "n1=127.0.0.1"}
	for _, flag := range []string{"--valid-for", "--ca-valid-for"} {
		spawn(t, nil, dlmPath, append(args, flag, "365")...).wait(64, flag, "with a unit")
	}
	spawn(t, nil, dlmPath, append(args, "--valid-for", "365d")...).wait(0, "The new CA expires at", "The new certificates expire at")
}
