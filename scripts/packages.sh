#!/usr/bin/env bash
# Prints a group of packages. Usage: packages.sh quick|rest
#
# `quick` are those of `make test`. `rest` are the workspace's others: they need a server,
# or are too slow for it.
set -euo pipefail
cd "$(dirname "$0")/.."

relative() { sed 's,^github.com/go-dlm/dlm,.,'; }

rest='^\./(tests/.*|backends/raftlock|backends/sqlitelock|driver/cas|examples/.*|internal/daemon/simulation)$'
case ${1:-} in
quick) go list -find ./... | relative | grep -vE "$rest" ;;
rest) go list -find work | relative | grep -E "$rest" ;;
*)
	echo "usage: packages.sh quick|rest" >&2
	exit 2
	;;
esac
