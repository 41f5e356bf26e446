#!/usr/bin/env bash
# Installs the commit at HEAD, and a release of it, in every way that the manual offers.
# Then each installation must take locks.
#
# Usage: install-check.sh [build DIR | run DIR]
#
# `build` installs into a new directory and does not depend on timing, so it can run at a
# low priority. `run` tries what is there. Without arguments, the script does both.
set -euo pipefail
scripts=$(cd "$(dirname "$0")" && pwd)

if [[ $# == 0 ]]; then
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	"$scripts/install-check-build.sh" "$work"
	"$scripts/install-check-run.sh" "$work"
elif [[ $# == 2 && -n $2 && ($1 == build || $1 == run) ]]; then
	"$scripts/install-check-$1.sh" "$(realpath -m "$2")"
else
	echo "usage: install-check.sh [build DIR | run DIR]" >&2
	exit 2
fi
