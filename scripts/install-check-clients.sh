#!/usr/bin/env bash
# Installs the Python and TypeScript clients, for install-check-build.sh.
#
# Usage, with an absolute DIR:
#   install-check-clients.sh DIR                  from the packages in DIR/dist
#   install-check-clients.sh DIR GIT-URL COMMIT   from git
set -euo pipefail
cd "$(dirname "$0")/.."
work=$1 dist=$1/dist repository=${2:-} rev=${3:-}
python=$(scripts/python-tools.sh)/python
unset PYTHONPATH NODE_PATH
cd "$work"

fail() {
	echo "install-check: $*" >&2
	exit 1
}

# install_python NAME REQUIREMENT installs into a new environment. That sees the tools'
# packages, so pip finds the dependencies without an index.
install_python() {
	local site='import sysconfig; print(sysconfig.get_path("purelib"))' packages
	echo "== pip, from $1"
	"$python" -m venv --without-pip "python-$1"
	packages=$("python-$1/bin/python" -c "$site")
	"$python" -c "$site" >"$packages/tools.pth"
	"python-$1/bin/python" -m pip install --quiet --no-index --no-build-isolation --no-cache-dir "$2"
	[[ -e $packages/dlm_client/py.typed ]] || fail "the Python package is not marked as typed"
}

# install_node NAME SPEC installs into a new project.
install_node() (
	echo "== npm, from $1"
	mkdir "node-$1"
	cd "node-$1"
	echo '{}' >package.json
	npm install --no-audit --no-fund --prefer-offline "$2"
	[[ -s node_modules/dlm-client/dist/index.d.ts ]] || fail "the npm package has no types"
	for entry in dlm-client dlm-client/testing; do
		node -e "require('$entry'); import('$entry')" || fail "$entry does not load as both CommonJS and ESM"
	done
)

if [[ -z $repository ]]; then
	for package in "$dist"/*.whl "$dist"/*.tgz; do
		grep -qF "  ${package##*/}" "$dist/checksums.txt" || fail "checksums.txt lacks $package"
		[[ $package != *-0.0.0-py3-* && $package != *-0.0.0.tgz ]] || fail "$package lacks the release's version"
	done
	install_python wheel "$dist"/*.whl
	install_node tarball "$dist"/*.tgz
	exit
fi

install_python git "$repository@$rev#subdirectory=clients/python"
if (($(npm --version | cut -d . -f 1) < 11)); then
	[[ -z ${CI:-} ]] || fail "installing a subdirectory of a repository needs a current npm 11"
	echo "install-check: this npm cannot install a subdirectory of a repository" >&2
	exit 0
fi
install_node git "$repository#$rev::path:clients/typescript"
