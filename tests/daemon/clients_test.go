package daemon_test

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/durationpb"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

const curlExample = "../../examples/curl/lock.sh"

func TestCurlExample(t *testing.T) {
	t.Parallel()
	n := serve(t).ready()
	for range 2 {
		spawn(t, nil, curlExample, "http://"+n.addr).wait(0, "acquired with token", "REASON_HELD", "valid for 59.399s", "released")
	}
}

func TestPythonExample(t *testing.T) {
	t.Parallel()
	n := serve(t).ready()
	python, path, err := agent.Interpreter()
	must(t, err)
	hold := func(key, seconds, ttl string) *process {
		p := spawn(t, []string{path}, python, "../../examples/python/dlm_lock.py", "http://"+n.addr, key, seconds, ttl)
		p.stdout.Await(t, `acquired with token \d+`)
		return p
	}
	hold("k", "0", "3600").wait(0, "released")
	forced := hold("k", "1000", "9")
	const extensions = `dlm_server_operations_total{op="extend",result="ok"}`
	confirmations := n.metric(extensions)
	servers.Until(t, "a renewal", func() bool { return n.metric(extensions) > confirmations })
	cli(t, urlOf(n))("release", "--force", "k").wait(0)
	forced.wait(1, "stopping work", "lost the lock on k")

	cutOff := hold("k", "1000", "6")
	n.signal(syscall.SIGSTOP)
	cutOff.stdout.Await(t, "stopping work")
	n.signal(syscall.SIGCONT)
	cutOff.wait(1, "lost the lock on k")
}

func dialGRPC(t *testing.T, addr string) *grpc.ClientConn {
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	return conn
}

func TestGRPCHealthAndReflection(t *testing.T) {
	t.Parallel()
	conn := dialGRPC(t, daemontest.Start(t, server.Config{}).Addr)
	req, res := &dlmv1.TryLockRequest{Key: "k", Ttl: durationpb.New(time.Minute)}, new(dlmv1.TryLockResponse)
	must(t, conn.Invoke(t.Context(), dlmv1connect.LockServiceTryLockProcedure, req, res))
	wantText(t, fmt.Sprint(conn.Invoke(t.Context(), dlmv1connect.LockServiceTryLockProcedure, req, res)), "Aborted", res.Owner)
	servers.Until(t, "the server is healthy", func() bool { // a probe times out after 1s
		health, err := healthpb.NewHealthClient(conn).Check(t.Context(), nil)
		must(t, err)
		return health.Status == healthpb.HealthCheckResponse_SERVING
	})
	stream, err := reflectionpb.NewServerReflectionClient(conn).ServerReflectionInfo(t.Context())
	must(t, err)
	for query, want := range map[string]string{
		`{"listServices":"*"}`:                          "dlm.v1.LockService",
		`{"fileContainingSymbol":"dlm.v1.LockService"}`: "TryLockRequest",
	} {
		var req reflectionpb.ServerReflectionRequest
		must(t, protojson.Unmarshal([]byte(query), &req))
		must(t, stream.Send(&req))
		wantText(t, fmt.Sprint(stream.Recv()), want)
	}
}
