#!/usr/bin/env bash
# Runs the conformance and doctor tests on other versions of the stores.
# Usage: test-versions.sh [STORE...]; each store has a file in scripts/versions.
set -euo pipefail
cd "$(dirname "$0")/.."
export DLM_TEST_REQUIRE=1

cache=${XDG_CACHE_HOME:-$HOME/.cache}/dlm-test-servers
failed=()

# conda_prefix PACKAGE=VERSION installs a conda-forge package, once, and prints
# its directory.
conda_prefix() {
	local dir=$cache/conda/${1//=/-}
	if [[ ! -e $dir/installed ]]; then
		if ! command -v micromamba >/dev/null; then
			echo "test-versions: micromamba is needed to install $1" >&2
			return 1
		fi
		rm -rf "$dir"
		micromamba create -q -y -p "$dir" --override-channels -c conda-forge "$1" >&2 || return
		touch "$dir/installed"
	fi
	echo "$dir"
}

# run_tests LABEL PACKAGE REGEXP runs tests, the long ones included.
run_tests() {
	echo "== $1"
	scripts/go-test.sh -tags long -count 1 -timeout 20m -run "$3" "$2" || failed+=("$1")
}

if [[ $# == 0 ]]; then
	set -- $(basename -s .sh scripts/versions/*.sh)
fi
for store; do
	source "scripts/versions/$store.sh"
done
if [[ ${#failed[@]} != 0 ]]; then
	printf 'FAIL: %s\n' "${failed[@]}"
	exit 1
fi
