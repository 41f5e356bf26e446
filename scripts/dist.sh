#!/usr/bin/env bash
# Builds release archives, deb and rpm packages, the clients, and their checksums.
# Usage: dist.sh DIR [OS/ARCH...]. VERSION overrides the version taken from git.
# COMMAND_DIR names another copy of cmd/dlm to build, such as that of a release.
set -euo pipefail
mkdir -p "$1"
out=$(cd "$1" && pwd)
shift
[[ $# != 0 ]] || set -- linux/amd64 linux/arm64 darwin/amd64 darwin/arm64
cd "$(dirname "$0")/.."
root=$PWD
export GOWORK=off

# git_version prints the tag of HEAD, or the pseudo-version that Go gives it.
git_version() {
	local tag base=v0.0.0-
	git describe --tags --match 'v[0-9]*' --exact-match 2>/dev/null && return
	if tag=$(git describe --tags --match 'v[0-9]*' --abbrev=0 2>/dev/null); then
		if [[ $tag == *-* ]]; then base=$tag.0.; else base=${tag%.*}.$((${tag##*.} + 1))-0.; fi
	fi
	TZ=UTC git log -1 --abbrev=12 --date=format-local:%Y%m%d%H%M%S --format="$base%cd-%h"
}

if [[ -z ${VERSION:-} ]]; then
	VERSION=$(git_version)
	git diff --quiet HEAD || VERSION+=+dirty
fi
export VERSION

stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
umask 022

# build OS ARCH writes a static binary to the staging directory.
build() {
	CGO_ENABLED=0 GOOS=$1 GOARCH=$2 go -C "${COMMAND_DIR:-cmd/dlm}" build -trimpath -buildvcs=false \
		-ldflags "-s -w -X main.buildVersion=$VERSION" -o "$stage/dlm" .
}

build "$(go env GOHOSTOS)" "$(go env GOHOSTARCH)"
mkdir "$stage/man" "$stage/completions"
"$stage/dlm" man "$stage/man"
gzip -9n "$stage"/man/*.1
for shell in bash zsh fish; do
	"$stage/dlm" completion $shell >"$stage/completions/dlm.$shell"
done
cp -R LICENSE README.md packaging "$stage"
go -C tools build -o "$root/bin/" github.com/goreleaser/nfpm/v2/cmd/nfpm

for platform; do
	os=${platform%/*} arch=${platform#*/}
	name=dlm_${VERSION#v}_${os}_$arch
	echo "dist: $name"
	build "$os" "$arch"
	tar -czf "$out/$name.tar.gz" -C "$stage" dlm LICENSE README.md man completions
	[[ $os == linux ]] || continue
	for format in deb rpm; do
		(cd "$stage" && ARCH=$arch "$root/bin/nfpm" package -f packaging/nfpm.yaml -p $format -t "$out/$name.$format" >/dev/null)
	done
done

scripts/dist-clients.sh "$out" "$VERSION"

cd "$out"
if command -v sha256sum >/dev/null; then sha256sum dlm[_-]*; else shasum -a 256 dlm[_-]*; fi >checksums.txt
