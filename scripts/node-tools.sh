#!/usr/bin/env bash
# Installs the development dependencies of clients/typescript, unless they match
# its lock file already. With the argument "agent", it also compiles the test agent,
# unless that is up to date.
set -euo pipefail
cd "$(dirname "$0")/../clients/typescript"

if ! command -v npm >/dev/null || ! node -e 'process.exit(parseInt(process.versions.node) < 20 ? 1 : 0)'; then
	echo "node-tools: install Node.js 20 or later, with npm" >&2
	exit 1
fi
installed=node_modules/.installed-lock.json
if ! cmp -s package-lock.json $installed; then
	npm ci --ignore-scripts --no-audit --no-fund --prefer-offline >&2
	cp package-lock.json $installed
fi

agent=build/test/agent.js
if [[ ${1:-} == agent && (! -e $agent || -n $(find src test tsconfig.json -newer $agent)) ]]; then
	node_modules/.bin/tsc --noCheck >&2 # make check checks the types
fi
