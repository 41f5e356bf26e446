#!/usr/bin/env bash
# Installs the commit at HEAD outside the checkout in the three ways that the
# README offers, and has each installation take one lock from several processes.
# Then it installs the clients, with install-check-clients.sh.
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD
module=github.com/go-dlm/dlm
rev=$(git rev-parse HEAD)
processes=5

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git init -q --bare --initial-branch main "$work/repo"
git push -q "$work/repo" HEAD:refs/heads/main
cd "$work"

export GOWORK=off GOPRIVATE=github.com/go-dlm DLM_BACKEND=sqlite://$work/locks.db
export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=url.file://$work/repo.insteadOf GIT_CONFIG_VALUE_0=https://$module
unset DLM_BACKEND

fail() {
	echo "install-check: $*" >&2
	exit 1
}

# take_turns COMMAND... runs the command several times at once. It must print
# "start TOKEN" and "done TOKEN", without overlap and with rising tokens.
take_turns() {
	local log=$work/turns pids=() pid
	: >"$log"
	for _ in $(seq $processes); do
		"$@" >>"$log" &
		pids+=($!)
	done
	for pid in "${pids[@]}"; do
		wait "$pid" || fail "$1 failed"
	done
	awk -v want=$((2 * processes)) '
		NR % 2 == 1 && ($1 != "start" || $2 <= token) { bad = 1 }
		NR % 2 == 0 && ($1 != "done" || $2 != token) { bad = 1 }
		{ token = $2 + 0 }
		END { exit bad || NR != want }' "$log" || fail "$1 did not take turns:"$'\n'"$(cat "$log")"
}

check_command() {
	local version
	version=$("$1" version)
	echo "$version"
	[[ $version == *"$(git -C "$root" describe --tags --exact-match 2>/dev/null || echo "${rev:0:12}")"* ]] ||
		fail "the version does not name $rev"
	[[ $("$1" --version) == "$version" ]] || fail "--version differs from version"
	take_turns "$1" run --quiet report -- sh -c 'echo start $DLM_TOKEN; sleep 0.1; echo done $DLM_TOKEN'
}

echo "== go install"
GOBIN=$work/bin go install "$module/cmd/dlm@$rev"
check_command bin/dlm

echo "== go get, and the README's example"
mkdir app
(
	cd app
	awk '/^```go$/ { inside = 1; next } inside && /^```/ { exit } inside' "$root/README.md" >main.go
	go mod init example.com/app
	go get "$module/backends/sqlitelock@$rev" "$module/backends/redislock@$rev"
	go build "$module/backends/redislock"
	go build -o app .
	take_turns ./app
)

echo "== deb"
"$root/scripts/dist.sh" dist "linux/$(go env GOHOSTARCH)"
(cd dist && sha256sum --check --quiet checksums.txt)
dpkg-deb --extract dist/*.deb deb
for file in share/man/man1/dlm.1.gz share/man/man1/dlm-run.1.gz share/bash-completion/completions/dlm lib/systemd/system/dlm.service; do
	[[ -s deb/usr/$file ]] || fail "the deb lacks /usr/$file"
done
check_command deb/usr/bin/dlm

"$root/scripts/install-check-clients.sh" "$work/deb/usr/bin/dlm" "$work/dist" "git+file://$work/repo" "$rev"
echo "install-check: ok"
