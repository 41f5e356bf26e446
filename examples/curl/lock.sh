#!/bin/sh
# Acquires, extends and releases a lock with curl. Start `dlm serve` first.
# Usage: lock.sh [URL]
set -eu
url=${1:-http://127.0.0.1:7420}

call() {
	curl -sS --fail-with-body -H 'Content-Type: application/json' -d "$2" "$url/dlm.v1.LockService/$1"
}

# field prints a string field of the JSON on standard input, like `jq -r .NAME`.
field() { sed -n "s/.*\"$1\": *\"\([^\"]*\)\".*/\1/p"; }

if ! lock=$(call TryLock '{"key":"report","ttl":"30s"}'); then
	echo "$lock" >&2
	exit 1
fi
owner=$(echo "$lock" | field owner)
token=$(echo "$lock" | field token)
echo "acquired with token $token"

echo "second attempt: $(call TryLock '{"key":"report","ttl":"30s"}' 2>/dev/null | field reason)"

ours="\"key\":\"report\",\"owner\":\"$owner\",\"token\":\"$token\""
renewal=$(call Extend "{$ours,\"ttl\":\"60s\"}")
echo "extended: valid for $(echo "$renewal" | field validFor)"

call Release "{$ours}" >/dev/null
echo released
