#!/usr/bin/env bash
# Compares the working tree with each supported release: the Go API, the .proto files, the
# commands side by side on every store and journal, upgrades of the daemon, and the Python
# and TypeScript clients.
# Usage: compat.sh TEST-COMMAND...; it adds the flags that name the releases. See make compat.
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD
releases=(5bd436e 064949a 7b5c4ac 07d95f15) # oldest first
: "${1:?is missing: run make compat}"

# A fixed path keeps the releases' packages in the build cache.
cache=${XDG_CACHE_HOME:-$HOME/.cache}/dlm-releases
built=$cache/$(go env GOVERSION GOOS GOARCH | paste -sd -)

# unpack COMMIT DIR
unpack() {
	if ! git cat-file -e "$1^{commit}"; then
		echo "compat: this clone lacks commit $1; run git fetch --unshallow" >&2
		exit 1
	fi
	mkdir -p "$2.$$"
	git archive "$1" | tar -x -C "$2.$$"
	mv "$2.$$" "$2"
}

sources=()
commands=()
for release in "${releases[@]}"; do
	[[ -d $cache/$release ]] || unpack "$release" "$cache/$release"
	command=$built/dlm-$release
	if [[ ! -x $command ]]; then
		go -C "$cache/$release" build -ldflags='-s -w' -o "$command.$$" ./cmd/dlm
		mv "$command.$$" "$command"
	fi
	sources+=("$cache/$release")
	commands+=(-old "$command" -source "$cache/$release")
done

status=0
GOWORK=off go -C tools build -o "$root/bin/" ./breaking
bin/breaking . "${sources[@]}" || status=1
"$@" "${commands[@]}"
exit $status
