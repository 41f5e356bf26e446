package servers

import (
	"context"
	"fmt"
	"net/http"
	"strings"
)

// StartEtcdLearner adds a learner to a cluster of one member, with the same program.
func StartEtcdLearner(tb TB, leader *Etcd) *Etcd {
	tb.Helper()
	spec := memberSpec{what: "etcd learner", bin: leader.bin, count: 1, extraPorts: 1}
	return startMembers(tb, spec, func(_ int, all []*Etcd) {
		e := all[0]
		err := poll(changePatience, func(ctx context.Context) error {
			body := strings.NewReader(fmt.Sprintf(`{"peerURLs": [%q], "isLearner": true}`, e.peerURL()))
			_, err := leader.request(ctx, http.MethodPost, "/v3/cluster/member/add", nil, body)
			return err
		})
		if err != nil {
			tb.Fatalf("servers: adding an etcd learner: %v", err)
		}
		cfg := &EtcdConfig{Old: leader.old, Args: []string{"--initial-cluster-state", "existing"}}
		e.argv = func() []string { return e.args(cfg, []*Etcd{leader, e}) }
		e.ready = func(ctx context.Context) error {
			_, err := e.request(ctx, http.MethodGet, "/version", nil, nil)
			return err
		}
	})[0]
}
