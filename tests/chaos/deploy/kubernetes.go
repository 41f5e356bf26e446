//go:build linux

package deploy

import "github.com/go-dlm/dlm/tests/servers"

// startKubernetes has the etcd members as nodes, and two API servers as gateways.
// None of them has an adjustable clock.
func startKubernetes(e *Env) *Deployment {
	etcd := servers.StartEtcdCluster(e, 3, &servers.EtcdConfig{Old: true})
	api := servers.StartAPIServers(e, 2, etcd)
	client := api[0].NewNamespace(e).NewUser(user, servers.KubeVerbs...)
	return &Deployment{
		Nodes:    asNodes(etcd...),
		Gateways: asNodes(api...),
		URLs:     []string{client.StoreURL(api[0].Addr()), client.StoreURL(api[1].Addr())},
		Leader:   func(int) Node { return servers.EtcdLeader(e, etcd) },
		Settle: func() {
			waitReady(etcd...)
			waitReady(api...)
		},
		Refuse: func() func() {
			client.Deny()
			return client.Allow
		},
	}
}
