#!/usr/bin/env bash
# Compares the working tree with the last release: the exported API, and the two
# commands side by side on every store.
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD
release=5bd436e

# A fixed path keeps the release's packages in the build cache.
old=${XDG_CACHE_HOME:-$HOME/.cache}/dlm-releases/$release
if [[ ! -d $old ]]; then
	if ! git cat-file -e "$release^{commit}"; then
		echo "compat: this clone lacks commit $release; run git fetch --unshallow" >&2
		exit 1
	fi
	mkdir -p "$old.$$"
	git archive $release | tar -x -C "$old.$$"
	mv "$old.$$" "$old"
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
GOWORK=off go -C tools build -o "$root/bin/" golang.org/x/exp/cmd/apidiff

packages=$(go -C "$old" list -f '{{if ne .Name "main"}}{{.ImportPath}}{{end}}' work | grep -vE '/(internal|tests)/')
status=0
for package in $packages; do
	(cd "$old" && "$root/bin/apidiff" -w "$work/api" "$package")
	changes=$(bin/apidiff -incompatible "$work/api" "$package")
	echo "api $package: ${changes:-compatible}"
	[[ -z $changes ]] || status=1
done

go -C "$old" build -o "$work/dlm-old" ./cmd/dlm
go build -o "$work/dlm-new" ./cmd/dlm
scripts/go-test.sh -tags compat -count 1 ./tests/compat -old "$work/dlm-old" -new "$work/dlm-new"
exit $status
