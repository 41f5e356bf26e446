package redislock_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// traces has the histories that the model of a safe failover follows, and describes their steps.
const traces = "../../backends/redislock/internal/group/testdata/traces.txt"

// Real servers grant and refuse exactly where the model does.
func TestSafeFailoverTraces(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile(traces)
	must(t, err)
	for _, trace := range strings.Split(string(text), "\n\n")[1:] {
		header, body, _ := strings.Cut(trace, "\n")
		colon := strings.LastIndex(header, ":")
		t.Run(header[:colon], func(t *testing.T) {
			t.Parallel()
			var started, total, replicas int
			_, err := fmt.Sscan(header[colon+1:], &started, &total, &replicas)
			must(t, err)
			r := startReplay(t, started, total, replicas)
			for i, step := range strings.FieldsFunc(body, func(c rune) bool { return c == ';' || c == '\n' }) {
				if err := r.apply(strings.Fields(step)); (err != nil) != strings.HasSuffix(step, "-") {
					t.Fatalf("step %d,%s: %v", i+1, step, err)
				}
				if len(r.holders) > 1 {
					t.Fatalf("step %d,%s: two holders", i+1, step)
				}
			}
		})
	}
}

// replay applies the steps of a trace. Its pause is an hour, and time passes only in wait.
type replay struct {
	*testing.T
	opts  redislock.Options
	nodes []*replayNode
	// holders have the lock, as far as they know.
	holders []replayHolder
	owners  int
}

type replayNode struct {
	*servers.Redis // nil until a spare server is started
	upstream       *replayNode
	cut, retired   bool
	client         *redislock.Backend
}

type replayHolder struct {
	node   *replayNode
	client *redislock.Backend
	lease  driver.Lease
}

func startReplay(t *testing.T, started, total, replicas int) *replay {
	r := &replay{T: t, opts: safe, nodes: make([]*replayNode, total)}
	r.opts.Replicas = replicas
	for i := range r.nodes {
		r.nodes[i] = &replayNode{}
	}
	for i, server := range startGroup(t, started-1).nodes {
		r.nodes[i].Redis = server
		if i > 0 {
			r.nodes[i].upstream = r.nodes[0]
		}
	}
	if r.apply([]string{"newclient", "A"}) == nil {
		t.Fatal("the first use has no pause")
	}
	must(t, r.apply([]string{"wait"}))
	return r
}

func (r *replay) apply(step []string) error {
	defer r.replicate()
	var node, other *replayNode
	if len(step) > 1 {
		node = r.nodes[step[1][0]-'A']
	}
	if len(step) > 2 && step[2] != "+" && step[2] != "-" {
		other = r.nodes[step[2][0]-'A']
	}
	switch step[0] {
	case "promote":
		node.follow(nil)
	case "follow":
		if node.Redis == nil {
			node.Redis = servers.StartRedis(r.T, nil)
		}
		node.follow(other)
	case "cut":
		lag(node.Redis)
		node.cut = true
	case "save":
		node.MustDo("SAVE")
		must(r.T, os.Rename(filepath.Join(node.Dir(), "dump.rdb"), filepath.Join(node.Dir(), "saved.rdb")))
	case "restore", "wipe":
		r.restart(node, other, step[0] == "restore")
	case "retire":
		node.Kill()
		node.retired = true
	case "forget":
		node.MustDo("HSET", marker, "forget", other.Addr())
	case "wait":
		r.wait()
	case "acquire":
		if node.client == nil {
			node.client = r.connect(node)
		}
		return r.acquire(node, node.client)
	case "newclient":
		node.client = r.connect(node)
		return r.acquire(node, node.client)
	default:
		r.Fatalf("unknown step %q", step)
	}
	return nil
}

func (r *replay) connect(node *replayNode) *redislock.Backend {
	return backend(r.T, client(r.T, node.Redis), r.opts)
}

// follow sends REPLICAOF, as Sentinel does. A nil upstream promotes the node.
func (n *replayNode) follow(upstream *replayNode) {
	if upstream == nil {
		n.MustDo("REPLICAOF", "NO", "ONE")
	} else {
		n.MustDo("REPLICAOF", "127.0.0.1", strconv.Itoa(upstream.Port()))
	}
	n.MustDo("CONFIG", "SET", "masteruser", "")
	n.MustDo("CONFIG", "SET", "masterauth", "")
	n.upstream, n.cut = upstream, false
}

func (r *replay) restart(node, upstream *replayNode, restore bool) {
	node.Kill()
	must(r.T, os.RemoveAll(filepath.Join(node.Dir(), "dump.rdb"))) // a full synchronization leaves one
	if restore {
		must(r.T, os.Link(filepath.Join(node.Dir(), "saved.rdb"), filepath.Join(node.Dir(), "dump.rdb")))
	}
	config := ""
	if upstream != nil {
		config = fmt.Sprintf("replicaof 127.0.0.1 %d\n", upstream.Port())
	}
	must(r.T, os.WriteFile(filepath.Join(node.Dir(), "redis.conf"), []byte(config), 0o600))
	node.Restart()
	node.upstream, node.cut = upstream, false
}

func (n *replayNode) running() bool { return n.Redis != nil && !n.retired }

func (r *replay) primaries() []*replayNode {
	return slices.DeleteFunc(slices.Clone(r.nodes), func(n *replayNode) bool { return !n.running() || n.upstream != nil })
}

// replicate waits until every server has the replicas that it should have, with its data.
func (r *replay) replicate() {
	for _, primary := range r.primaries() {
		r.owners++
		primary.MustDo("SET", "step", strconv.Itoa(r.owners))
		if followers := r.awaitFollowers(primary); followers > 0 {
			inStep(r.T, primary.Redis, followers)
		}
	}
}

func (r *replay) awaitFollowers(upstream *replayNode) (count int) {
	for _, n := range r.nodes {
		if n.running() && !n.cut && n.upstream == upstream {
			count++
			eventually(r.T, "a replica has the latest write", func() bool {
				value, _ := n.Do(r.Context(), "GET", "step") // fails while it loads a snapshot
				return value == strconv.Itoa(r.owners)
			})
			r.awaitFollowers(n)
		}
	}
	eventually(r.T, "former replicas have left", func() bool {
		return strings.Contains(fmt.Sprint(upstream.MustDo("INFO", "replication")), fmt.Sprintf("connected_slaves:%d\r", count))
	})
	return count
}

func (r *replay) acquire(node *replayNode, client *redislock.Backend) error {
	r.owners++
	lease, err := client.Acquire(r.Context(), request("k", strconv.Itoa(r.owners), time.Hour))
	if err == nil {
		r.holders = append(r.holders, replayHolder{node, client, lease})
	}
	return err
}

// wait ends the locks that cannot be renewed, and the pauses that have begun.
func (r *replay) wait() {
	r.holders = slices.DeleteFunc(r.holders, func(h replayHolder) bool { return renew(r.Context(), h.client, h.lease) != nil })
	for _, primary := range r.primaries() {
		if !slices.ContainsFunc(r.holders, func(h replayHolder) bool { return h.node == primary }) {
			primary.MustDo("DEL", "dlm:{k}")
		}
		if since := primary.MustDo("HGET", marker, "since"); since != nil && since != "" {
			primary.MustDo("HSET", marker, "since", "0")
		}
	}
}
