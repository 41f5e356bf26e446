package etcdlock

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/go-dlm/dlm/internal/backend/doctor"
)

// EnableTokenRefresh lets a client with a user name and password get a new
// authentication token in two cases in which it otherwise cannot:
//
//   - On etcd 3.4. The client sends the expired token with its request for a new
//     one, and such a server can reject that request, after which every call times out.
//   - While its connection is silently dead, and a backend uses a spare one. Without
//     a token, the backend cannot watch, and moves locks to new leases to renew them.
//
// It replaces client.Auth, so call it before any other use of the client.
func EnableTokenRefresh(client *clientv3.Client) {
	if client != nil && !refreshesToken(client) {
		client.Auth = refreshingAuth{Auth: client.Auth, client: client}
	}
}

func refreshesToken(client *clientv3.Client) bool {
	_, ok := client.Auth.(refreshingAuth)
	return ok
}

type refreshingAuth struct {
	clientv3.Auth
	client   *clientv3.Client
	password func() string // optional; takes the place of the client's
}

// authVia is the context key for the connection that Authenticate uses.
type authVia struct{}

func withAuthVia(ctx context.Context, conn grpc.ClientConnInterface) context.Context {
	return context.WithValue(ctx, authVia{}, conn)
}

// authenticating marks the context of an Authenticate call.
type authenticating struct{}

// Authenticate is re-entered by the client when the server rejects the token sent
// with it. The inner call returns an empty token, so the client retries without one.
func (a refreshingAuth) Authenticate(ctx context.Context, name, password string) (*clientv3.AuthenticateResponse, error) {
	if ctx.Value(authenticating{}) != nil {
		return &clientv3.AuthenticateResponse{}, nil
	}
	if a.password != nil {
		password = a.password()
	}
	auth := a.Auth
	if conn, ok := ctx.Value(authVia{}).(grpc.ClientConnInterface); ok {
		auth = clientv3.NewAuthFromAuthClient(stub{conn: conn}, a.client)
	}
	return auth.Authenticate(context.WithValue(ctx, authenticating{}, true), name, password)
}

const tokenRefreshFix = "call etcdlock.EnableTokenRefresh on the new client, or upgrade to etcd 3.5 or later"

// tokenRefreshWarning describes the risk that EnableTokenRefresh removes, or
// returns "" if there is none with this server version.
func (b *Backend) tokenRefreshWarning(version string) string {
	if version == "" || !doctor.Older(version, "3.5") || b.client.Username == "" || refreshesToken(b.client) {
		return ""
	}
	return "etcd " + version + " may refuse to replace an expired authentication token"
}
