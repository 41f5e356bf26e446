package redisclient

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	// surveyKeys all reach one of two equal shards with a probability of 2^-31.
	surveyKeys = 32
	// surveyLifetime limits how long a change behind an address goes unnoticed.
	surveyLifetime = time.Minute
)

// identifyScript returns the mode and run ID of the server that runs it. Without INFO it
// returns a memory address, which can only show that two servers differ.
const identifyScript = `
local info = redis.pcall('INFO', 'server')
if type(info) ~= 'string' then return 'unknown ' .. tostring(redis) end
return (string.match(info, '_mode:(%a+)') or 'unknown') .. ' ' .. (string.match(info, 'run_id:(%w+)') or '')`

var runID = regexp.MustCompile(`run_id:(\w+)`)

// Layout says how many servers are behind a client.
type Layout int

const (
	// Unknown means that the client may or may not reach several servers.
	Unknown Layout = iota
	// Single means that every request reached the same standalone server.
	Single
	// Sharded means that scripts with different first keys ran on different servers.
	Sharded
)

// Topology is the result of a survey.
type Topology struct {
	Layout Layout
	// Reason says why the layout is Unknown.
	Reason string
	// Keys has one unused key for each server that was reached.
	Keys []string

	taken time.Time
}

// Surveyor finds out whether a client that looks like a single-server client reaches
// several servers. A sharding proxy runs a script on the server of its first key and does
// not check the others. It may reject INFO, forward it or answer it, so INFO alone proves
// nothing. A Surveyor is safe for concurrent use.
type Surveyor struct {
	Client redis.UniversalClient
	// Prefix begins the keys that the survey declares. It neither reads nor writes them.
	Prefix string
	// Exec, if set, runs the pipelines of a survey.
	Exec func(context.Context, redis.Pipeliner) error

	last atomic.Pointer[Topology]
}

// Recent returns the last survey's result, unless it is too old.
func (s *Surveyor) Recent() (Topology, bool) {
	if t, ok := s.Last(); ok && time.Since(t.taken) < surveyLifetime {
		return t, true
	}
	return Topology{}, false
}

// Last returns the last survey's result, however old it is.
func (s *Surveyor) Last() (Topology, bool) {
	if t := s.last.Load(); t != nil {
		return *t, true
	}
	return Topology{}, false
}

// Forget discards the last result.
func (s *Surveyor) Forget() { s.last.Store(nil) }

// Survey takes up to two round trips. Its error is the client's.
func (s *Surveyor) Survey(ctx context.Context) (Topology, error) {
	t, err := s.survey(ctx)
	if err != nil {
		return Topology{}, err
	}
	t.taken = time.Now()
	s.last.Store(&t)
	return t, nil
}

func (s *Surveyor) survey(ctx context.Context) (Topology, error) {
	var keys []string
	var replies []*redis.Cmd
	pipe := s.Client.Pipeline()
	for i := range surveyKeys {
		keys = append(keys, s.Prefix+"{%:"+strconv.Itoa(i)+"}")
		replies = append(replies, pipe.Eval(ctx, identifyScript, []string{keys[i]}))
	}
	err := s.exec(ctx, pipe)
	var t Topology
	servers := map[string]bool{}
	for i, reply := range replies {
		if id, ok := reply.Val().(string); ok && !servers[id] {
			servers[id], t.Keys = true, append(t.Keys, keys[i])
		}
	}
	id, _ := replies[0].Val().(string)
	mode, run, _ := strings.Cut(id, " ")
	switch {
	case len(servers) > 1:
		t.Layout = Sharded
	case redis.HasErrorPrefix(err, "NOPERM"):
		t.Reason = "the user may not run scripts on keys such as " + keys[0]
	case mode == "cluster", redis.HasErrorPrefix(err, "MOVED"):
		t.Reason = "the server is part of a cluster"
	case err != nil:
		return t, err
	case mode != "standalone" || run == "":
		t.Reason = "scripts cannot identify the server with INFO"
	default:
		return s.compareInfo(ctx, t, run)
	}
	return t, nil
}

func (s *Surveyor) exec(ctx context.Context, pipe redis.Pipeliner) error {
	if s.Exec != nil {
		return s.Exec(ctx, pipe)
	}
	_, err := pipe.Exec(ctx)
	return err
}

// compareInfo checks that a command without keys reaches the server that ran the scripts.
// A proxy that fails this can route by rules that the survey's keys do not match.
func (s *Surveyor) compareInfo(ctx context.Context, t Topology, run string) (Topology, error) {
	pipe := s.Client.Pipeline()
	info := pipe.Info(ctx, "server")
	err := s.exec(ctx, pipe) // some proxies close the connection
	if ctx.Err() != nil || errors.Is(err, context.DeadlineExceeded) {
		return t, cmp.Or(err, ctx.Err())
	}
	if match := runID.FindStringSubmatch(info.Val()); match != nil && match[1] == run {
		t.Layout = Single
	} else {
		t.Reason = "a proxy does not pass INFO to the server that runs the scripts"
	}
	return t, nil
}
