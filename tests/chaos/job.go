//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/tests/chaos/deploy"
	"github.com/go-dlm/dlm/tests/chaos/fault"
	"github.com/go-dlm/dlm/tests/chaos/network"
	"github.com/go-dlm/dlm/tests/clients/agent"
)

const (
	// jobVariable passes a job to its process.
	jobVariable = "DLM_CHAOS_JOB"
	// self is this program, even after a rebuild has replaced its file.
	self = "/proc/self/exe"

	connectTimeout = 2 * time.Minute
)

// job is one run, as the process in its namespace sees it.
type job struct {
	Spec spec
	// Dir receives the results. Programs has the built servers. Temp is on disk,
	// because a memory file system may refuse to load the clock library.
	Dir, Programs, Temp string
}

func runJob(ctx context.Context, encoded string) error {
	log.SetFlags(log.Ltime | log.Lmicroseconds)
	var j job
	if err := json.Unmarshal([]byte(encoded), &j); err != nil {
		return fmt.Errorf("%s: %w", jobVariable, err)
	}
	r, err := j.Spec.plan()
	if err != nil {
		return err
	}
	net, err := network.Open()
	if err != nil {
		return err
	}
	env, err := deploy.NewEnv(net, j.Temp, j.Programs)
	if err != nil {
		return err
	}
	defer env.Close()
	defer j.saveServerLogs(env)
	target, err := r.start(ctx, env)
	if err != nil {
		return err
	}
	fmt.Println("started") // for the supervisor
	bystanders, err := r.inject(ctx, target)
	return saveResult(j.Dir, r, target.Workload.History(), bystanders, err)
}

// start starts the servers and the clients.
func (r run) start(ctx context.Context, env *deploy.Env) (fault.Target, error) {
	target := fault.Target{Env: env, Store: r.store}
	target.Command = func(language agent.Language, host network.Host) *exec.Cmd {
		cmd := exec.Command(self)
		cmd.Env = append(os.Environ(), languageVariable+"="+string(language))
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		cmd.Err = env.Network.Attach(cmd, host)
		return cmd
	}
	err := deploy.Retry(func() {
		env.Close() // what an earlier attempt left
		target.Deployment = r.store.Start(env)
		target.Settle()
	})
	if err != nil {
		return target, err
	}
	// The rates, per second, keep a run near a tenth of a core.
	urls, rate, probeRate := target.URLs, 7.0, 2.0
	if r.Fault == fault.OneDown {
		urls = urls[:1] // a client whose only node is down says nothing about availability
		rate, probeRate = 3, 4
	}
	log.Printf("starting clients on %s", strings.Join(urls, " "))
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	target.Workload, err = verify.Start(ctx, verify.Config{
		Store: r.Store, Seed: r.Seed, Clients: fault.Clients, TTL: deploy.TTL, Rate: rate, ProbeRate: probeRate, Sharing: true,
		URL: func(client int) string { return urls[client%len(urls)] },
		Command: func(client int) *exec.Cmd {
			return target.Command(r.store.Language(client), fault.ClientHost(client))
		},
	})
	return target, err
}

// inject injects the faults and ends the workload. After an error, its history
// is incomplete, and the clients run until this process exits.
func (r run) inject(ctx context.Context, target fault.Target) ([]fault.BystanderReport, error) {
	type outcome struct {
		bystanders []fault.BystanderReport
		err        error
	}
	done := make(chan outcome, 1)
	go func() {
		end := time.After(r.Duration)
		bystanders, err := target.Run(r.steps)
		if err == nil {
			<-end
			log.Print("waiting for the keys to become free")
			target.Workload.Finish(ctx)
		}
		done <- outcome{bystanders, err}
	}()
	select {
	case o := <-done:
		return o.bystanders, o.err
	case <-ctx.Done():
		return nil, errors.New("the run was interrupted or took too long")
	}
}

func (j job) saveServerLogs(env *deploy.Env) {
	for port, path := range env.Logs() {
		text, err := os.ReadFile(path)
		if err == nil {
			err = os.WriteFile(filepath.Join(j.Dir, fmt.Sprintf("server-%d.log", port)), text, 0o644)
		}
		if err != nil {
			log.Print(err)
		}
	}
}
