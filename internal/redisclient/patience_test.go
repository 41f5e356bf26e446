package redisclient_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/go-dlm/dlm/internal/redisclient"
)

const (
	readTimeout   = time.Second
	responseDelay = 2 * readTimeout
)

// dialSlowServer connects to a server that responds to PING after responseDelay, and refuses
// every other command at once.
func dialSlowServer(context.Context, string, string) (net.Conn, error) {
	ours, theirs := net.Pipe()
	go func() {
		defer theirs.Close()
		for r := bufio.NewReader(theirs); ; {
			var words int
			if _, err := fmt.Fscanf(r, "*%d\r\n", &words); err != nil {
				return
			}
			reply := "-ERR unknown command\r\n"
			for range 2 * words {
				if line, _ := r.ReadString('\n'); strings.HasPrefix(line, "ping") {
					time.Sleep(responseDelay)
					reply = "+PONG\r\n"
				}
			}
			_, _ = io.WriteString(theirs, reply) // the next read reports a failure
		}
	}()
	return ours, nil
}

// notingHook notes its name for each PING.
type notingHook struct {
	name  string
	notes *[]string
}

func (h notingHook) note(cmd redis.Cmder) {
	if cmd.Name() == "ping" {
		*h.notes = append(*h.notes, h.name)
	}
}

func (notingHook) DialHook(next redis.DialHook) redis.DialHook { return next }

func (h notingHook) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		h.note(cmd)
		return next(ctx, cmd)
	}
}

func (h notingHook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		h.note(cmds[0])
		return next(ctx, cmds)
	}
}

var noNotifications = &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}

func newSlowClient() *redis.Client {
	return redis.NewClient(&redis.Options{
		Addr: "slow", Dialer: dialSlowServer, ReadTimeout: readTimeout, MaxRetries: -1,
		Protocol: 2, DisableIdentity: true, MaintNotificationsConfig: noNotifications,
	})
}

func newSlowCluster() *redis.ClusterClient {
	return redis.NewClusterClient(&redis.ClusterOptions{
		Dialer: dialSlowServer, ReadTimeout: readTimeout, MaxRedirects: -1,
		Protocol: 2, DisableIdentity: true, MaintNotificationsConfig: noNotifications,
		ClusterSlots: func(context.Context) ([]redis.ClusterSlot, error) {
			return []redis.ClusterSlot{{End: 16383, Nodes: []redis.ClusterNode{{Addr: "slow:1"}}}}, nil
		},
	})
}

// A marked command passes each hook once, also one that is added later, and outlasts the
// read timeout. The first command after such a hook has only the client's timeout.
func TestPatience(t *testing.T) {
	for _, tt := range []struct {
		name                 string
		inCluster, pipelined bool
	}{
		{name: "command"},
		{name: "pipeline", pipelined: true},
		{name: "cluster", inCluster: true, pipelined: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				defer time.Sleep(time.Minute) // for the server's late responses
				var client redis.UniversalClient
				var cluster *redis.ClusterClient
				var node *redis.Client
				if tt.inCluster {
					cluster = newSlowCluster()
					client = cluster
					node, _ = cluster.MasterForKey(t.Context(), "k")
				} else {
					node = newSlowClient()
					client = node
				}
				defer client.Close()

				var notes []string
				ping := func(timeout time.Duration, wantReply bool, wantHooks ...string) {
					t.Helper()
					notes = nil
					cmd := redis.NewCmd(t.Context(), "ping")
					sent := redisclient.Once(cmd, nil)
					if timeout > 0 {
						sent = redisclient.Once(cmd, redisclient.NewPatience(node, cluster, timeout))
					}
					if tt.pipelined {
						_, _ = client.Pipelined(t.Context(), func(pipe redis.Pipeliner) error { return pipe.Process(t.Context(), sent) })
					} else {
						_ = client.Process(t.Context(), sent)
					}
					if (cmd.Val() == "PONG") != wantReply || !slices.Equal(notes, wantHooks) {
						t.Errorf("%v, after the hooks %q; want a reply: %v, after %q", cmd, notes, wantReply, wantHooks)
					}
				}
				client.AddHook(notingHook{"first", &notes})
				ping(time.Minute, true, "first")
				ping(0, false, "first")
				client.AddHook(notingHook{"second", &notes})
				ping(time.Minute, false, "first", "second")
				ping(time.Minute, true, "first", "second")
				node.AddHook(notingHook{"node", &notes})
				ping(time.Minute, false, "first", "second", "node")
				ping(time.Minute, true, "first", "second", "node")
				ping(time.Minute, true, "first", "second", "node")
			})
		})
	}
}

func TestHooksAreSharedAndLetTheClientGo(t *testing.T) {
	client := newSlowClient()
	if first, second := redisclient.WatchSelects(client), redisclient.WatchSelects(client); first != second {
		t.Error("a client has two watches")
	}
	redisclient.NewPatience(client, nil, time.Minute)
	if err := client.Close(); err != nil {
		t.Fatal(err)
	}
	// The test's timeout ends this loop if the client is never collected.
	for pointer := weak.Make(client); pointer.Value() != nil; {
		runtime.GC()
		time.Sleep(time.Millisecond)
	}
}
