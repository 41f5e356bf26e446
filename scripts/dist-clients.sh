#!/usr/bin/env bash
# Builds the Python wheel and the npm tarball. Usage: dist-clients.sh DIR VERSION,
# with an absolute directory and a Go module version.
set -euo pipefail
cd "$(dirname "$0")/.."
out=$1 version=${2#v}

# python_version prints the version in the form of PEP 440, which has no
# pseudo-versions, and only the pre-releases alpha, beta and rc.
python_version() {
	local pre='-(alpha|beta|rc)\.?[0-9]+' commit='([0-9]{14})-([0-9a-f]+)'
	sed -E "
		s/^([0-9.]+$pre)\.0\.$commit/\1.post0.dev\3+\4/
		s/^([0-9.]+)-(0\.)?$commit/\1.dev\3+\4/
		/^[0-9.]+$pre($|\+|\.post0)/! s/^([0-9.]+)-/\1.dev0+/
		s/(\+.*)\+/\1./" <<<"$version"
}

python=$(scripts/python-tools.sh)/python
scripts/node-tools.sh

# The versions are set in a copy.
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
# Only files are listed, because tar fails if a directory changes meanwhile, as under a running test.
(cd clients && find python typescript \( -name node_modules -o -name dist -o -name build -o -name '*_cache' -o -name __pycache__ \) -prune -o ! -type d -print) |
	tar -cf - -C clients -T - | tar -xf - -C "$stage"
ln -s "$PWD/clients/typescript/node_modules" "$stage/typescript"

echo "dist: the Python and TypeScript clients"
sed "s/^version = \"0.0.0\"$/version = \"$(python_version)\"/" clients/python/pyproject.toml >"$stage/python/pyproject.toml"
"$python" -m build --quiet --no-isolation --wheel --outdir "$out" "$stage/python" >/dev/null
cd "$stage/typescript"
npm pkg set "version=$version"
npm pack --silent --ignore-scripts=false --pack-destination "$out" >/dev/null # its prepare script compiles
