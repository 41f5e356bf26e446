#!/usr/bin/env bash
# Regenerates the Go code in api/ from the .proto file. Needs buf on the PATH;
# go.mod pins the plugins.
set -euo pipefail
cd "$(dirname "$0")/../api"
if ! command -v buf >/dev/null; then
	echo "generate.sh: buf is not installed; see https://buf.build/docs/installation" >&2
	exit 1
fi
buf lint
buf generate
