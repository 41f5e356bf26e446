#!/usr/bin/env bash
# Installs the commit at HEAD, and a release of it, in every way that the manual offers.
# Then each installation must take locks.
set -euo pipefail
scripts=$(cd "$(dirname "$0")" && pwd)

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"$scripts/install-check-build.sh" "$work"
"$scripts/install-check-run.sh" "$work"
