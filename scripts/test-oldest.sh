#!/usr/bin/env bash
# Runs the tests of released modules with the versions that they require, which
# tools/release/oldest.mod lowers. Usage: test-oldest.sh [NAME...]
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD

# For each name: the module's directory, and its tests on real servers.
declare -A suites=(
	[etcd]='backends/etcdlock tests/etcdlock'
	[consul]='backends/consullock tests/consullock'
	[mysql]='backends/mysqllock tests/mysqllock'
	[kubernetes]='backends/kubelock/kubeurl tests/kubelock'
	[remote]=backends/remotelock
	[gocron]=gocronlock
	[otel]=observe/oteldlm
	[prometheus]=observe/promdlm
)
[[ $# != 0 ]] || set -- "${!suites[@]}"
for name; do
	if [[ -z ${suites[$name]:-} ]]; then
		echo "test-oldest: no module '$name'; choose from: ${!suites[*]}" >&2
		exit 2
	fi
done

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
scripts/release-tree "$work/release"

# replacements DIR prints a released module's third-party requirements for go.work. The
# tests also link other stores' clients and the command, which need the current
# golang.org/x modules and pflag.
# OpenTelemetry's SDK, which only the tests use, must match its API.
replacements() {
	awk '{ sub(/^require /, "") }
		$2 !~ /^v[0-9]/ || $1 ~ /^(github.com\/go-dlm|github.com\/spf13|golang.org\/x)\// { next }
		{ print "replace", $1, "=>", $1, $2 }
		$1 == "go.opentelemetry.io/otel" { print "replace", $1 "/sdk =>", $1 "/sdk", $2 }' "$work/release/$1/go.mod"
}

status=0
for name; do
	read -r module server_tests <<<"${suites[$name]}"
	export GOWORK=$work/$name.work
	go work init "$root" "$root/tests"
	replacements "$module" | tee -a "$GOWORK"
	# TEST_FLAGS is split into words, for example '-run Conformance'.
	scripts/go-test.sh -count 1 -timeout 30m ${TEST_FLAGS:-} "./$module/..." ${server_tests:+"./$server_tests"} || status=1
done
exit $status
