package clients_test

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

// TestTypeScript covers what only the TypeScript client has, or what its agent cannot express.
func TestTypeScript(t *testing.T) {
	program, err := servers.BuildDLM(t.TempDir())
	must(t, errors.Join(err, agent.Build()))
	nodes := servers.StartDLMCluster(t, 1, servers.DLMConfig{Program: program})
	c := connect(t, nodes, urlOf(servers.DLMAddrs(nodes)))

	t.Run("test/daemon.ts", func(t *testing.T) {
		t.Parallel()
		c.runNode(t, nil, "test/daemon.js")
	})

	t.Run("test/redlock.ts", func(t *testing.T) {
		t.Parallel()
		c.runNode(t, []string{"REDIS_URL=redis://" + servers.StartRedis(t, nil).Addr()}, "test/redlock.js")
	})

	t.Run("once excludes Go and the command", func(t *testing.T) {
		t.Parallel()
		tick := time.Date(2026, 3, 1, 3, 0, 0, 250e6, time.UTC)
		// The run lasts for several renewals, each of which asks for less than the rest of the hold.
		c.runOnce(t, "plain", "{ minHoldMs: 600_000, ttlMs: 900 }", time.Second)
		c.runOnce(t, "ticked", fmt.Sprintf("{ minHoldMs: 600_000, tick: new Date(%d) }", tick.UnixMilli()), 0)

		info, err := c.manager.GetLock(t.Context(), "plain")
		must(t, err)
		if len(info.Holders) != 1 || info.Holders[0].Remaining < 5*time.Minute {
			t.Errorf("after the process has exited, the holders are %+v", info.Holders)
		}
		run := servers.ChildCommand(t.Context(), program, "--backend", c.url, "run", "--min-hold", "10m", "plain", "--", "true")
		run.Env = servers.ChildEnv(t.TempDir())
		if output, _ := run.CombinedOutput(); run.ProcessState.ExitCode() != 75 {
			t.Errorf("dlm run ended with %v, want a conflict: %s", run.ProcessState, output)
		}
		once, err := dlm.NewOnce(c.manager, "ticked", 10*time.Minute)
		must(t, err)
		if _, err := once.Claim(t.Context(), dlm.TickAt(tick)); !errors.Is(err, dlm.ErrHeld) {
			t.Errorf("Claim = %v, want ErrHeld", err)
		}
	})
}

// runOnce calls once in a process that exits as soon as that returns.
func (c *cluster) runOnce(t *testing.T, key, options string, work time.Duration) {
	t.Helper()
	c.runNode(t, nil, "-e", fmt.Sprintf(`new (require("./src").Client)()
		.once(%q, %s, () => timers.promises.setTimeout(%d))
		.then(() => process.exit())`, key, options, work.Milliseconds()))
}

// runNode runs Node.js in the directory of the compiled client and its tests.
func (c *cluster) runNode(t *testing.T, env []string, args ...string) {
	t.Helper()
	cmd := servers.ChildCommand(t.Context(), "node", args...)
	cmd.Dir = "../../clients/typescript/build"
	cmd.Env = append(env, "PATH="+os.Getenv("PATH"), "DLM_BACKEND="+c.url)
	if output, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("node %s: %v\n%s", strings.Join(args, " "), err, output)
	}
}
