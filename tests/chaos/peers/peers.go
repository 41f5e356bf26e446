// Package peers runs other lock libraries under the workload of package verify.
//
// Each is used as its documentation advises, and with the run's TTL. dlm retries
// after a store error, so the adapters retry a failed probe until its deadline.
// Like dlm, they give up at once if the store refuses their credentials.
//
//	redsync://HOST,HOST,HOST               independent Redis servers
//	redsync://SENTINEL,...?master=NAME
//	redsync://HOST,...?cluster=1
//	rueidislock://HOST                     one server; several mean a cluster
//	rueidislock://SENTINEL,...?master=NAME
//	etcdmutex://HOST,...
//
// USER:PASSWORD@ may precede the hosts.
package peers

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/verify"
)

const retryInterval = 100 * time.Millisecond

type settings struct {
	addrs          []string
	user, password string
	master         string
	cluster        bool
	ttl            time.Duration
}

var libraries = map[string]func(settings) (verify.Client, error){
	"redsync":     openRedsync,
	"rueidislock": openRueidis,
	"etcdmutex":   openEtcdMutex,
}

// Open is a [verify.Opener] for the URLs of this package and those of dlm.
func Open(ctx context.Context, t verify.Target) (verify.Client, error) {
	scheme, rest, _ := strings.Cut(t.URL, "://")
	open := libraries[scheme]
	if open == nil {
		return verify.OpenURL(ctx, t)
	}
	hosts, rawQuery, _ := strings.Cut(rest, "?")
	query, err := url.ParseQuery(rawQuery)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", dlm.ErrInvalid, err)
	}
	s := settings{master: query.Get("master"), cluster: query.Has("cluster"), ttl: t.TTL}
	if userinfo, rest, found := strings.Cut(hosts, "@"); found {
		s.user, s.password, _ = strings.Cut(userinfo, ":")
		hosts = rest
	}
	s.addrs = strings.Split(hosts, ",")
	client, err := open(s)
	if err != nil {
		return nil, err
	}
	return probeRetrier{client}, nil
}

type probeRetrier struct{ verify.Client }

func (c probeRetrier) Acquire(ctx context.Context, req verify.Request) (verify.Lock, error) {
	for {
		lock, err := c.Client.Acquire(ctx, req)
		if err == nil || req.Kind != verify.KindProbe || refusesCredentials(err) {
			return lock, err
		}
		select {
		case <-time.After(retryInterval):
		case <-ctx.Done():
			return nil, err
		}
	}
}

// refusesCredentials matches the texts of etcd and Redis, which each library wraps in its own way.
func refusesCredentials(err error) bool {
	return strings.Contains(err.Error(), "authentication failed") || strings.Contains(err.Error(), "WRONGPASS")
}

// signaledLock is a lock without a deadline. It counts as valid until the library
// signals its loss.
type signaledLock struct {
	token   int64
	held    context.Context
	release func(context.Context) error
}

func (l signaledLock) Token() int64                      { return l.token }
func (l signaledLock) Deadline() time.Time               { return time.Time{} }
func (l signaledLock) Context() context.Context          { return l.held }
func (l signaledLock) Release(ctx context.Context) error { return l.release(ctx) }
