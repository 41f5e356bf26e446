// The oldest versions that the libraries of a release require. A module that is not
// listed keeps its version from the main go.mod. After lowering one, run
// `.ci/nightly oldest`.
//
// These are not lowered:
//
//   - go-redis: 9.23 adds the pipeline pool that keeps renewals apart from blocking commands.
//   - pgx: before 5.13 it reports some requests that reached the server as safe to retry.
//   - modernc.org/sqlite: before 1.61.1 a commit ignores its context while it waits for a lock.
//   - beevik/ntp: 1.4 does not report a truncated response as invalid.
//   - hashicorp/raft, raft-wal, bbolt and go-zookeeper: the backends work around the
//     behaviour of exactly these versions.

require (
	connectrpc.com/connect v1.19.1 // the generated code needs 1.19
	github.com/go-co-op/gocron/v2 v2.16.1
	github.com/go-sql-driver/mysql v1.9.3 // reports the real cause of a failed commit
	github.com/hashicorp/consul/api v1.29.4
	github.com/prometheus/client_golang v1.20.5
	go.etcd.io/etcd/api/v3 v3.6.4
	go.etcd.io/etcd/client/v3 v3.6.4
	go.opentelemetry.io/otel v1.32.0
	go.opentelemetry.io/otel/trace v1.32.0
	go.uber.org/zap v1.27.0
	golang.org/x/sync v0.10.0
	golang.org/x/sys v0.30.0
	golang.org/x/time v0.9.0
	google.golang.org/grpc v1.71.1
	google.golang.org/protobuf v1.36.5
	k8s.io/client-go v0.33.0
)
