#!/usr/bin/env bash
# go test with the flags that all test targets share. With --compile as the first
# argument, it only fills the build cache for the packages' tests.
#
# The race detector is off in SQLite, which is C translated to Go: it would find
# nothing of ours there and double the time. It must stay on in the packages
# around it. They hold instances of sync.Map and atomic.Pointer that the linker
# may pick for the whole program, and the detector would then report false races
# and miss real ones.
#
# It is also off in go-zookeeper v1.0.4, which reads Conn.lastZxid without a lock
# when it reconnects; see docs/stores/zookeeper.md.
flags=(-race -gcflags=modernc.org/sqlite/lib=-race=false -gcflags=github.com/go-zookeeper/zk=-race=false)
if [[ ${1:-} == --compile ]]; then
	exec go list -test -export "${flags[@]}" "${@:2}" >/dev/null
fi

# Most backend tests wait for a TTL to expire, so more of them run in parallel
# than there are cores.
#
# `make check` runs vet. The detector's pause at exit would add 1s per process.
export GORACE="atexit_sleep_ms=0 ${GORACE:-}"
exec "$(dirname "$0")/temp-home.sh" go test -vet=off "${flags[@]}" -parallel 16 "$@"
