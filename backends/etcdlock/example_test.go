package etcdlock_test

import (
	"context"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/backends/etcdlock"
)

//lint:ignore testableexamples it needs an etcd cluster
func ExampleNewLockManager() {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:            []string{"etcd1:2379", "etcd2:2379", "etcd3:2379"},
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 5 * time.Second,
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	ctx := context.Background()
	manager, err := etcdlock.NewLockManager(client, nil, &etcdlock.Options{Prefix: "billing/"})
	if err != nil {
		log.Print(err)
		return
	}
	defer manager.Close(ctx)

	lock, err := manager.AcquireLock(ctx, "invoices", 15*time.Second)
	if err != nil {
		log.Print(err)
		return
	}
	defer lock.Release(ctx)
	log.Printf("fencing token %d", lock.Token)
}
