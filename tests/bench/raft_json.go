package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"go.etcd.io/etcd/client/v3/concurrency"
)

// jsonRows compare the two JSON APIs, as a program without a client library uses them.
var jsonRows = []row{
	{
		name: "v3lock-json", servers: "etcd", workloads: []workload{w2},
		settings: "etcd's v3lock service through the leader's JSON gateway, one HTTP/1.1 connection for each goroutine; " +
			"a long-lived lease for each goroutine, granted beforehand; the service cannot try, so a conflict waits",
		open: openV3Lock,
	},
	{
		name: "dlm-json", servers: "raft", workloads: []workload{w2},
		settings: "the leader's LockService as JSON, one HTTP/1.1 connection for each goroutine",
		open:     openLockService,
	},
}

// jsonClient posts JSON to one server.
type jsonClient struct {
	client *http.Client
	base   string
}

func newJSONClient(cfg openConfig, path string) jsonClient {
	transport := &http.Transport{MaxIdleConnsPerHost: cfg.workers, DisableCompression: true}
	return jsonClient{&http.Client{Transport: transport}, "http://" + cfg.addrs[0] + path}
}

// post returns errConflict for the status 409.
func (c jsonClient) post(ctx context.Context, method string, request, response any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.base+method, bytes.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Content-Type", "application/json")
	resp, err := c.client.Do(req)
	if err != nil {
		return err
	}
	body, err = io.ReadAll(resp.Body)
	switch err = errors.Join(err, resp.Body.Close()); {
	case err != nil:
		return err
	case resp.StatusCode == http.StatusConflict:
		return errConflict
	case resp.StatusCode != http.StatusOK:
		return fmt.Errorf("%s: %s", resp.Status, body)
	}
	return json.Unmarshal(body, response)
}

// lockService is the daemon's JSON API.
type lockService struct{ jsonClient }

// lockServiceLock is both the response to TryLock and the request of Release.
type lockServiceLock struct {
	client jsonClient
	Key    string `json:"key"`
	Owner  string `json:"owner"`
	Token  string `json:"token"`
}

func openLockService(_ context.Context, cfg openConfig) (locker, error) {
	return lockService{newJSONClient(cfg, "/dlm.v1.LockService/")}, nil
}

func (s lockService) TryLock(ctx context.Context, _ int, key string, ttl time.Duration) (held, error) {
	request := struct {
		Key string `json:"key"`
		TTL string `json:"ttl"`
	}{key, fmt.Sprintf("%gs", ttl.Seconds())}
	l := &lockServiceLock{client: s.jsonClient}
	return l, s.post(ctx, "TryLock", request, l)
}

func (lockService) Lock(context.Context, int, string, time.Duration) (held, error) {
	return nil, errUnfit
}

func (l *lockServiceLock) Unlock(ctx context.Context) error {
	return l.client.post(ctx, "Release", l, &struct{}{})
}

// v3Lock is etcd's lock service. It excludes only callers with different leases.
type v3Lock struct {
	jsonClient
	sessions []*concurrency.Session // keep the leases alive
}

// v3LockKey is both the response to lock and the request of unlock.
type v3LockKey struct {
	client jsonClient
	Key    []byte `json:"key"`
}

func openV3Lock(_ context.Context, cfg openConfig) (locker, error) {
	client, err := newEtcdClient(cfg.addrs[0])
	if err != nil {
		return nil, err
	}
	sessions, err := newEtcdSessions(client, cfg)
	return v3Lock{newJSONClient(cfg, "/v3/lock/"), sessions}, err
}

func (s v3Lock) TryLock(ctx context.Context, worker int, key string, ttl time.Duration) (held, error) {
	return s.Lock(ctx, worker, key, ttl)
}

func (s v3Lock) Lock(ctx context.Context, worker int, key string, _ time.Duration) (held, error) {
	request := struct {
		Name  []byte `json:"name"`
		Lease int64  `json:"lease,string"`
	}{[]byte(key), int64(s.sessions[worker].Lease())}
	l := &v3LockKey{client: s.jsonClient}
	return l, s.post(ctx, "lock", request, l)
}

func (l *v3LockKey) Unlock(ctx context.Context) error {
	return l.client.post(ctx, "unlock", l, &struct{}{})
}
