package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"

	"github.com/go-dlm/dlm/tests/servers"
)

// subprocess is the parent's end of a copy of this program that calls serveRequests.
type subprocess[Request, Reply any] struct {
	pid      int
	requests *json.Encoder
	replies  *json.Decoder
}

func startSubprocess[Request, Reply any](ctx context.Context, tb servers.TB, stderr io.Writer, args ...string) (*subprocess[Request, Reply], error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stderr = stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
		return nil, err
	}
	tb.Cleanup(func() {
		_ = in.Close()
		_ = cmd.Wait() // ask has reported a failure
	})
	return &subprocess[Request, Reply]{cmd.Process.Pid, json.NewEncoder(in), json.NewDecoder(out)}, nil
}

func (p *subprocess[Request, Reply]) ask(req Request) (reply Reply, err error) {
	if err := errors.Join(p.requests.Encode(req), p.replies.Decode(&reply)); err != nil {
		return reply, fmt.Errorf("the client has failed: %w", err)
	}
	return reply, nil
}

// serveRequests answers requests until its input ends or one of them fails.
func serveRequests[Request, Reply any](in io.Reader, out io.Writer, answer func(Request) (Reply, error)) error {
	for requests, replies := json.NewDecoder(in), json.NewEncoder(out); requests.More(); {
		var req Request
		if err := requests.Decode(&req); err != nil {
			return err
		}
		reply, err := answer(req)
		if err != nil {
			return err
		}
		if err := replies.Encode(reply); err != nil {
			return err
		}
	}
	return nil
}
