#!/usr/bin/env bash
# Runs the tests of one store: its packages without the load tests, and its rows of the fault table.
# Usage: test-store.sh STORE
set -euo pipefail
cd "$(dirname "$0")/.."

store=${1:-}
rows=$store
case $store in
memory) packages=(./memlock) rows= ;;
sqlite) packages=(./backends/sqlitelock/...) ;;
redis) packages=(./backends/redislock/... ./tests/redislock) ;;
etcd) packages=(./backends/etcdlock/... ./tests/etcdlock) ;;
postgres) packages=(./backends/pglock/... ./tests/pglock) ;;
mysql) rows='(mysql|mariadb)' packages=(./backends/mysqllock/... ./driver/cas ./tests/mysqllock) ;;
zookeeper) packages=(./backends/zklock/... ./tests/zklock) ;;
consul) packages=(./backends/consullock/... ./tests/consullock) ;;
kubernetes) packages=(./backends/kubelock/... ./driver/cas ./tests/kubelock) ;;
raft) packages=(./backends/raftlock/... ./backends/remotelock ./tests/raftlock) rows=daemon ;;
*)
	echo "test-store: B is '$store', must be memory, sqlite, redis, etcd, postgres, mysql, zookeeper, consul, kubernetes or raft" >&2
	exit 2
	;;
esac

if [[ -z ${DLM_TEST_SKIPS:-} ]]; then
	scripts/install-servers.sh "$store"
	exec scripts/temp-home.sh "$0" "$store"
fi
source .ci/load.sh
scripts/go-test.sh -count 1 -timeout 10m -p 2 -skip "$(needs_idle_machine)" "${packages[@]}"
if [[ -n $rows ]]; then
	scripts/go-test.sh -count 1 -timeout 10m -run "^TestFaultTable\$/^$rows" ./tests/faulttable
fi
