package etcdlock_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// expireTokens waits until all tokens issued so far have expired. Using a token
// extends it, so each attempt leaves a newer one unused for longer.
func (r *fixture) expireTokens() {
	// etcd's client would repeat the refused request.
	conn, err := grpc.NewClient(servers.EtcdAddrs(r.members)[0], grpc.WithTransportCredentials(insecure.NewCredentials()))
	r.Must(err)
	defer conn.Close()
	idle := 5 * time.Second
	r.Until("tokens expire", func() bool {
		resp, err := r.admin.Authenticate(r.Ctx(), "app", "secret")
		r.Must(err)
		withToken := metadata.AppendToOutgoingContext(r.Ctx(), rpctypes.TokenFieldNameGRPC, resp.Token)
		idle += time.Second
		time.Sleep(idle)
		_, err = pb.NewKVClient(conn).Range(withToken, &pb.RangeRequest{Key: []byte(r.prefix)})
		return errors.Is(rpctypes.Error(err), rpctypes.ErrInvalidAuthToken)
	})
}

func TestAuthTokenExpires(t *testing.T) {
	t.Parallel()
	r := newFixture(t, own(1, servers.EtcdConfig{Old: true, Args: []string{"--auth-token-ttl", "5", "--bcrypt-cost", "4"}})(t))
	r.enableAuth(clientv3.PermissionType(clientv3.PermReadWrite), r.prefix)
	client := connect(t, r.members, nil, login("app"))
	etcdlock.EnableTokenRefresh(client)
	refreshing, err := etcdlock.New(client, &etcdlock.Options{Prefix: r.prefix})
	r.Must(err)
	defer refreshing.Close()
	plain := r.backend(nil, login("app"))
	if f := r.Finding(plain, "authentication"); f.Severity != driver.SeverityWarning {
		t.Errorf("finding %+v, want a warning", f)
	}
	lease := r.Granted(refreshing, exclusive("k", time.Hour))
	r.Granted(plain, exclusive("other", time.Hour))
	r.expireTokens()

	r.Must(errOf(r.extend(refreshing, lease, time.Hour)))
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	// A server that has the fix succeeds.
	_, err = plain.Inspect(ctx, "k")
	t.Logf("without EnableTokenRefresh: %v", err)
	if err != nil && (!strings.Contains(err.Error(), "authentication token") || !strings.Contains(err.Error(), "etcd 3.4.")) {
		t.Errorf("the error does not name authentication and the version: %v", err)
	}
}

// A restart invalidates tokens, including those of the watch and keep-alive streams.
func TestAuthSurvivesRestart(t *testing.T) {
	ownVersions(t, func(t *testing.T, start starter) {
		r := newFixture(t, start(t))
		r.enableAuth(clientv3.PermissionType(clientv3.PermReadWrite), r.prefix)
		client := connect(t, r.members, nil, login("app"))
		etcdlock.EnableTokenRefresh(client)
		b, err := etcdlock.New(client, &etcdlock.Options{Prefix: r.prefix})
		r.Must(err)
		defer b.Close()
		lease := r.Granted(b, exclusive("k", time.Hour))
		r.members[0].Restart()
		r.Until("the lock is renewed", func() bool { return errOf(r.extend(b, lease, time.Hour)) == nil })
		r.handOver(b)
	})
}

// Some server versions reserve these requests for the root role.
func TestCheckWithoutAdminPermission(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	b := r.backend(nil, intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
		if strings.Contains(call, ".Maintenance/") || strings.Contains(call, ".Cluster/") {
			return rpctypes.ErrGRPCPermissionDenied
		}
		return send(ctx)
	}))
	if f := r.Finding(b, "version"); f.Severity != driver.SeverityUnknown {
		t.Errorf("finding %+v, want unknown", f)
	}
	findings, err := b.Check(r.Ctx())
	if err != nil || slices.ContainsFunc(findings, func(f driver.Finding) bool { return f.Severity > driver.SeverityUnknown }) {
		t.Errorf("Check = %+v, %v, want no warning", findings, err)
	}
	r.handOver(b)
}
