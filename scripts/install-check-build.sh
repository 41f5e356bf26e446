#!/usr/bin/env bash
# The first half of install-check.sh: installs into the absolute, empty directory $1.
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD work=$1
module=github.com/go-dlm/dlm
rev=$(git rev-parse HEAD)
# The build cache keys a dependency by its version and contents. With a constant version,
# it keeps the packages that have not changed since the last run.
version=v0.99.0

step() { echo "== $* (${SECONDS}s)"; }

fail() {
	echo "install-check: $*" >&2
	exit 1
}

mkdir -p "$work"
[[ -z $(ls -A "$work") ]] || fail "$work is not empty"
cd "$work"
echo "$version" >version
echo "${VERSION:-$(git -C "$root" describe --tags --match 'v[0-9]*' --exact-match 2>/dev/null || echo "${rev:0:12}")}" >deb-version

# These match dist.sh, so that all builds share their compiled dependencies.
export CGO_ENABLED=0 GOWORK=off GOFLAGS="${GOFLAGS:-} -buildvcs=false -trimpath"
strip='-ldflags=-s -w' # halves the time of a link

step a release, in a local repository
git init -q --initial-branch main repo
git -C repo fetch -q --no-tags --update-shallow "$root" "$rev"
git -C repo reset -q --hard "$rev"
git -C repo config user.name install-check
git -C repo config user.email install-check@example.com

# npm spends long on one core here, so this runs beside the other steps.
"$root/scripts/python-tools.sh" >/dev/null
"$root/scripts/install-check-clients.sh" "$work" "git+file://$work/repo" "$rev" >clients.log 2>&1 &
clients=$!
trap 'wait; [[ ! -d $work/modules ]] || chmod -R u+w "$work/modules"; rm -rf "$work/modules"' EXIT

go -C "$root/tools" build -o "$root/bin/" ./release github.com/goreleaser/nfpm/v2/cmd/nfpm
"$root/bin/release" tag repo repo $version >/dev/null
git -C repo archive --prefix release/ $version | tar -x

cp -R "$root/scripts/testdata/service" .
go -C service mod tidy -diff

# link_except FROM TO NAME... links all entries of FROM into TO, except the named ones.
link_except() {
	local entry
	mkdir -p "$2"
	for entry in "$1"/*; do
		[[ ! -e $entry || " ${*:3} " == *" ${entry##*/} "* ]] || ln -s "$entry" "$2"
	done
}

# The user's module cache must never see this release: the next run has other contents
# under the same version. A private cache borrows everything else from it.
shared=$(go env GOMODCACHE)
export GOMODCACHE=$work/modules
link_except "$shared" "$GOMODCACHE" cache github.com
link_except "$shared/github.com" "$GOMODCACHE/github.com" go-dlm
link_except "$shared/cache/download" "$GOMODCACHE/cache/download" github.com
link_except "$shared/cache/download/github.com" "$GOMODCACHE/cache/download/github.com" go-dlm

export GONOPROXY=github.com/go-dlm GONOSUMDB=github.com/go-dlm,$(go env GONOSUMDB)
export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=url.file://$work/repo.insteadOf GIT_CONFIG_VALUE_0=https://$module

# quietly hides the list of downloads, unless the command fails.
quietly() { "$@" 2>"$work/stderr" || fail "$* failed:"$'\n'"$(cat "$work/stderr")"; }

step go install, from the release
GOBIN=$work/bin quietly go install "$strip" "$module/cmd/dlm@$version"

# Built from the release, the command needs only the packages that go install has compiled.
step the packages of make dist
COMMAND_DIR=$work/release/cmd/dlm "$root/scripts/dist.sh" dist "linux/$(go env GOHOSTARCH)"
(cd dist && sha256sum --check --quiet checksums.txt)
dpkg-deb --extract dist/*.deb deb
for file in share/man/man1/dlm.1.gz share/man/man1/dlm-run.1.gz share/bash-completion/completions/dlm lib/systemd/system/dlm.service; do
	[[ -s deb/usr/$file ]] || fail "the deb lacks /usr/$file"
done
"$root/scripts/install-check-clients.sh" "$work"

step each module of the release alone
[[ $(go -C release list -m all) == "$module" ]] || fail "the root module has requirements"
mapfile -t dirs < <(git -C repo tag --list "*/$version" | sed "s|/$version\$||")
# tidy also verifies the checksums; list compiles the packages and examples without linking.
printf 'release/%s\n' . "${dirs[@]}" |
	quietly xargs -P 2 -I DIR sh -c 'go -C DIR mod tidy -diff >&2 && go -C DIR list -export -test ./... >/dev/null'

step a service on older versions of client-go and OpenTelemetry adds the release
watched() { go -C service list -m k8s.io/client-go k8s.io/apimachinery go.opentelemetry.io/otel{,/sdk,/trace}; }
before=$(watched)
check_versions() { [[ $(watched) == "$before" ]] || fail "$1 changed"$'\n'"$before"$'\n'"to"$'\n'"$(watched)"; }
cp "$root/scripts/testdata/service-patch/dlm.go" service
quietly go -C service get "$module/backends/redislock@$version"
quietly go -C service mod tidy
check_versions "adding four modules"
go -C service build "$strip" -o "$work/bin/service" .
libraries=()
for dir in "${dirs[@]}"; do
	[[ $dir =~ ^(cmd|examples|internal) ]] || libraries+=("$module/$dir@$version")
done
quietly go -C service get "${libraries[@]}"
check_versions "adding every library"

step "go get of the commit, and the README's example"
mkdir app
awk '/^```go$/ { inside = 1; next } inside && /^```/ { exit } inside' "$root/README.md" >app/main.go
quietly go -C app mod init example.com/app
quietly go -C app get "$module/backends/sqlitelock@$rev"
go -C app build "$strip" -o "$work/bin/app" .

# The release's command has the same sources and dependencies. Every commit has a version
# of its own, so a real installation would compile them all again.
step go install of the commit, without compiling
GOBIN=$work/bin-commit quietly go install -n "$module/cmd/dlm@$rev"
grep -q "mod.*$module.*-${rev:0:12}" stderr || fail "go install of $rev would not record that version"

step the clients, from git
wait $clients || fail "the clients did not install:"$'\n'"$(cat clients.log)"
grep -v '^npm warn' clients.log
touch built
