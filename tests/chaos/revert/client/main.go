// Command client runs the workload of package verify on etcd://HOST:PORT or
// consul://HOST:PORT. It also compiles with backends that predate URL support.
package main

import (
	"context"
	"log"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/backends/consullock"
	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/verify"
)

func main() {
	verify.ServeIfClient(func(_ context.Context, target verify.Target) (verify.Client, error) {
		backend, err := open(target.URL)
		if err != nil {
			return nil, err
		}
		return verify.NewClient(backend)
	})
	log.Fatal("this program is started by the tests in tests/chaos/revert")
}

func open(url string) (driver.Backend, error) {
	store, addr, _ := strings.Cut(url, "://")
	if store == "consul" {
		return consullock.Open(&consullock.Config{Addresses: []string{addr}}, nil)
	}
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{addr}})
	if err != nil {
		return nil, err
	}
	return etcdlock.New(client, nil)
}
