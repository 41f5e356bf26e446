#!/usr/bin/env bash
# Installs the Python and TypeScript clients from their packages and from git, and
# runs the first example of each manual against a daemon.
# Usage: install-check-clients.sh DLM DIST GIT-URL COMMIT, with absolute paths.
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD dlm=$1 dist=$2 repository=$3 rev=$4
python=$(scripts/python-tools.sh)/python
unset PYTHONPATH NODE_PATH DLM_BACKEND

work=$(mktemp -d)
cd "$work"
"$dlm" serve --listen 127.0.0.1:0 --data-dir "$work/data" --heartbeat-timeout 1s 2>serve.log &
daemon=$!
trap 'kill $daemon && wait $daemon; rm -rf "$work"' EXIT

fail() {
	echo "install-check: $*" >&2
	exit 1
}

until address=$(sed -n 's/.*msg=serving addr=\([^ ]*\).*/\1/p' serve.log) && [[ -n $address ]]; do
	kill -0 $daemon || fail "dlm serve failed: $(cat serve.log)"
	sleep 0.1
done
url=dlm://$address

next_token() { "$dlm" --backend "$url" --connect-timeout 30s run --quiet token -- sh -c 'echo $DLM_TOKEN'; }

# run_example CLIENT LANGUAGE FILE INTERPRETER runs the first block of that language in the
# client's manual. It must print a token that the daemon has issued meanwhile.
run_example() {
	local before output token
	awk -v start="^\`\`\`($2)\$" '!inside && $0 ~ start { inside = 1; next } inside && /^```/ { exit } inside' "$root/clients/$1/README.md" |
		sed -E "s|\"dlms?://[^\"]*\"|\"$url\"|" >"$3"
	before=$(next_token)
	output=$(DLM_BACKEND=$url "$4" "$3")
	echo "$output"
	token=$(grep -Eo -m 1 '[0-9]{10,}' <<<"$output") || fail "the $1 example printed no token"
	((before < token && token < $(next_token))) || fail "the $1 example printed a token that is not its own"
}

# check_python NAME REQUIREMENT installs into a new environment. That sees the tools'
# packages, so pip finds the dependencies without an index.
check_python() {
	local site='import sysconfig; print(sysconfig.get_path("purelib"))' packages
	echo "== pip, from $1"
	"$python" -m venv --without-pip "python-$1"
	packages=$("python-$1/bin/python" -c "$site")
	"$python" -c "$site" >"$packages/tools.pth"
	"python-$1/bin/python" -m pip install --quiet --no-index --no-build-isolation --no-cache-dir "$2"
	[[ -e $packages/dlm_client/py.typed ]] || fail "the Python package is not marked as typed"
	run_example python python example.py "python-$1/bin/python"
}

# check_node NAME SPEC installs into a new project.
check_node() (
	echo "== npm, from $1"
	mkdir "node-$1"
	cd "node-$1"
	echo '{}' >package.json
	npm install --no-audit --no-fund --prefer-offline "$2"
	[[ -s node_modules/dlm-client/dist/index.d.ts ]] || fail "the npm package has no types"
	for entry in dlm-client dlm-client/testing; do
		node -e "require('$entry'); import('$entry')" || fail "$entry does not load as both CommonJS and ESM"
	done
	run_example typescript 'ts|js' example.mjs node
)

for package in "$dist"/*.whl "$dist"/*.tgz; do
	grep -qF "  ${package##*/}" "$dist/checksums.txt" || fail "checksums.txt lacks $package"
	[[ $package != *-0.0.0-py3-* && $package != *-0.0.0.tgz ]] || fail "$package lacks the release's version"
done
check_python wheel "$dist"/*.whl
check_python git "$repository@$rev#subdirectory=clients/python"
check_node tarball "$dist"/*.tgz
if (($(npm --version | cut -d . -f 1) < 11)); then
	[[ -z ${CI:-} ]] || fail "installing a subdirectory of a repository needs a current npm 11"
	echo "install-check: this npm cannot install a subdirectory of a repository" >&2
	exit 0
fi
check_node git "$repository#$rev::path:clients/typescript"
