// Package access authenticates the daemon's clients and checks their permissions.
package access

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/policy"
)

// Permission is a class of operations.
type Permission string

// The permissions. None implies another.
const (
	Acquire Permission = "acquire" // acquire, extend and release the client's own locks
	Read    Permission = "read"    // get, list, history, check, metrics, cluster status
	Resize  Permission = "resize"  // change the capacity of a semaphore in use
	Force   Permission = "force"   // force-release any client's locks
	Admin   Permission = "admin"   // change, back up and restore the cluster
)

var allPermissions = []string{string(Acquire), string(Read), string(Resize), string(Force), string(Admin)}

// AllPermissions returns the names of all permissions.
func AllPermissions() []string { return slices.Clone(allPermissions) }

// Limits bound one client on one node.
type Limits struct {
	MinTTL, MaxTTL time.Duration
	Rate           float64 // new acquisitions, reads and forced releases per second; 0 is unlimited
	Burst          int     // 0 is one second's worth
	MaxLocks       int     // held or waited for
	MaxWaiters     int
	MaxStreams     int
}

// DefaultLimits returns the limits that apply without configuration.
func DefaultLimits() Limits {
	return Limits{MinTTL: time.Millisecond, MaxTTL: 24 * time.Hour, MaxLocks: 200_000, MaxWaiters: 20_000, MaxStreams: 5_000}
}

// profile is one entry of the clients file.
type profile struct {
	Limits
	Name string

	tokenHashes      []string
	certificateNames []string
	permissions      []string
	prefixes         []string // sorted; none is a prefix of another
}

// Client is an authenticated caller. A reload replaces it if its entry changed.
type Client struct {
	profile
	bucket  policy.Bucket
	current context.Context // ends when the client is replaced or removed
	revoke  context.CancelFunc

	// Set for a request that a certificate authenticated.
	issuer   *authority
	notAfter time.Time
}

func newClient(p profile) *Client {
	c := &Client{profile: p, bucket: policy.NewBucket(cmp.Or(p.Rate, policy.Unlimited), cmp.Or(p.Burst, int(math.Ceil(p.Rate))))}
	c.current, c.revoke = context.WithCancel(context.Background())
	return c
}

// AfterRevoke calls f once a reload has changed or removed the client, or its
// certificate is no longer valid.
func (c *Client) AfterRevoke(f func()) (stop func()) {
	f = sync.OnceFunc(f)
	stops := append(c.afterCertificateEnds(f), context.AfterFunc(c.current, f))
	return func() {
		for _, stop := range stops {
			stop()
		}
	}
}

// Require checks that the client has the permission.
func (c *Client) Require(p Permission) error {
	if !slices.Contains(c.permissions, string(p)) {
		return apiconv.Refusef(apiconv.ErrPermissionDenied, "client %q lacks the %q permission", c.Name, p)
	}
	return nil
}

// Authorize checks that the key is valid and that the client has the permission on it.
func (c *Client) Authorize(p Permission, key string) error {
	if err := policy.CheckKey(key, dlm.MaxKeyLen, "a fixed limit"); err != nil {
		return apiconv.Invalidf("%v", err)
	}
	if err := policy.CheckPrefix(key, c.prefixes, "prefixes"); err != nil {
		if hint := wildcardHint(c.prefixes); hint != "" {
			return apiconv.Refusef(apiconv.ErrPermissionDenied, "client %q: %v; %s", c.Name, err, hint)
		}
		return apiconv.Refusef(apiconv.ErrPermissionDenied, "client %q: %v", c.Name, err)
	}
	return c.Require(p)
}

// CheckTTL checks a TTL against the client's bounds.
func (c *Client) CheckTTL(ttl time.Duration) error {
	if err := policy.CheckTTL(ttl, c.MinTTL, c.MaxTTL, "the server's min-ttl and max-ttl"); err != nil {
		return apiconv.Invalidf("%v", err)
	}
	return nil
}

// Charge counts one call against the client's rate.
func (c *Client) Charge() error {
	if now := time.Now(); !c.bucket.Take(now) {
		return apiconv.Refusef(apiconv.ErrRateLimited, "client %q may make %v calls a second (rate); retry after %v",
			c.Name, c.Rate, c.bucket.Delay(now).Truncate(time.Millisecond)+time.Millisecond)
	}
	return nil
}

// Scope returns sorted, disjoint prefixes that cover the client's keys under prefix.
func (c *Client) Scope(prefix string) []string {
	var scope []string
	for _, own := range c.prefixes {
		if strings.HasPrefix(own, prefix) || strings.HasPrefix(prefix, own) {
			scope = append(scope, max(own, prefix))
		}
	}
	return scope
}

// Bind returns the stored form of an owner or a manager. Client names have no
// "@", so two clients never produce the same value.
func (c *Client) Bind(name string) string { return name + "@" + c.Name }

// Unbind is the inverse of Bind. Other clients' owners keep their suffix.
func (c *Client) Unbind(name string) string { return strings.TrimSuffix(name, "@"+c.Name) }

type contextKey struct{}

// NewContext returns a context that carries the client.
func NewContext(ctx context.Context, c *Client) context.Context {
	return context.WithValue(ctx, contextKey{}, c)
}

// FromContext returns the client of an authenticated request.
func FromContext(ctx context.Context) *Client { return ctx.Value(contextKey{}).(*Client) }
