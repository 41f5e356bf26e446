// Package neighbor runs processes that share a store with the workload during a slow
// fault: bystanders, which only hold locks, and floods. Both use default settings.
package neighbor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"time"

	"github.com/go-dlm/dlm/internal/verify"
)

const (
	// TTL is the default TTL of "dlm run".
	TTL = 30 * time.Second

	// jobVariable passes a job to its process.
	jobVariable = "DLM_CHAOS_NEIGHBOR"
	// stepTimeout bounds a neighbor's start, and its end.
	stepTimeout = time.Minute
)

// Role is what a neighbor does.
type Role string

// The roles of neighbors.
const (
	Bystander Role = "bystander"
	ReadFlood Role = "read-flood"
	LockFlood Role = "lock-flood"
)

// Report is what a neighbor has seen.
type Report struct {
	// Total counts a bystander's locks or a flood's calls.
	Total int
	// Failed counts the locks that were lost, or the calls that failed.
	Failed int
	// FirstError is the cause of the first of them.
	FirstError string
}

func (r *Report) count(err error) {
	r.Total++
	if err == nil {
		return
	}
	r.Failed++
	if r.FirstError == "" {
		r.FirstError = err.Error()
	}
}

type job struct {
	Role Role
	URL  string
}

// Process is a running neighbor. It writes an empty report when it has started, and
// the real one when its input ends.
type Process struct {
	cmd     *exec.Cmd
	input   io.Closer
	reports *json.Decoder
}

// Start runs cmd, which must call [ServeIfNeighbor]. It returns when a bystander
// holds its locks, or a flood has begun.
func Start(cmd *exec.Cmd, role Role, url string) (*Process, error) {
	encoded, err := json.Marshal(job{role, url})
	if err != nil {
		return nil, err
	}
	cmd.Env = append(cmd.Environ(), jobVariable+"="+string(encoded))
	cmd.Stderr = os.Stderr
	input, inputErr := cmd.StdinPipe()
	output, outputErr := cmd.StdoutPipe()
	if err := errors.Join(inputErr, outputErr, cmd.Start()); err != nil {
		return nil, err
	}
	p := &Process{cmd, input, json.NewDecoder(output)}
	if err := p.reports.Decode(new(Report)); err != nil {
		return nil, fmt.Errorf("the %s did not start: %w", role, errors.Join(err, cmd.Wait()))
	}
	return p, nil
}

// Stop has the neighbor release its locks and exit.
func (p *Process) Stop() (Report, error) {
	var report Report
	err := errors.Join(p.input.Close(), p.reports.Decode(&report), p.cmd.Wait())
	return report, err
}

// ServeIfNeighbor does a neighbor's job and exits, if [Start] started this process.
// A bystander connects with open. A flood always uses dlm, so that it is the same
// beside every library.
func ServeIfNeighbor(open verify.Opener) {
	encoded := os.Getenv(jobVariable)
	if encoded == "" {
		return
	}
	if err := serve(encoded, open); err != nil {
		log.Fatal(err)
	}
	os.Exit(0)
}

func serve(encoded string, open verify.Opener) error {
	var j job
	if err := json.Unmarshal([]byte(encoded), &j); err != nil {
		return fmt.Errorf("%s: %w", jobVariable, err)
	}
	reports := json.NewEncoder(os.Stdout)
	stop, err := j.start(open)
	if err != nil {
		return err
	}
	if err := reports.Encode(Report{}); err != nil {
		return err
	}
	if _, err := io.Copy(io.Discard, os.Stdin); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	return reports.Encode(stop(ctx))
}

// stopFunc ends a job.
type stopFunc func(context.Context) Report

func (j job) start(open verify.Opener) (stopFunc, error) {
	ctx, cancel := context.WithTimeout(context.Background(), stepTimeout)
	defer cancel()
	if j.Role != Bystander {
		return flood(ctx, j)
	}
	return hold(ctx, func() (verify.Client, error) { return open(ctx, verify.Target{URL: j.URL, TTL: TTL}) })
}
