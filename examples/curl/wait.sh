#!/bin/sh
# Waits for a lock with curl, in short calls that keep their place in the queue.
# Usage: wait.sh [URL]
set -eu
url=${1:-http://127.0.0.1:7420}

call() {
	curl -sS --max-time 10 -H 'Content-Type: application/json' -d "$2" "$url/dlm.v1.LockService/$1"
}

# field prints a string field of the JSON on standard input, like `jq -r .NAME`.
field() { sed -n "s/.*\"$1\": *\"\([^\"]*\)\".*/\1/p"; }

request="\"key\":\"report\",\"requestId\":\"$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')\""

# A withdrawal leaves the queue, or releases the lock.
trap 'call Release "{$request}" >/dev/null' EXIT
trap 'exit 1' INT TERM

while :; do
	reply=$(call Acquire "{$request,\"ttl\":\"60s\"}") || reply=REASON_UNAVAILABLE
	case $reply in
	*validFor*) break ;;
	*REASON_HELD*) echo waiting ;;
	*REASON_UNAVAILABLE*) sleep 1 ;;
	*)
		echo "$reply" >&2
		exit 1
		;;
	esac
done

# The grant lasts for only a few seconds until Extend confirms it.
token=$(echo "$reply" | field token)
reply=$(call Extend "{\"key\":\"report\",\"owner\":\"$(echo "$reply" | field owner)\",\"token\":\"$token\",\"ttl\":\"60s\"}")
valid=$(echo "$reply" | field validFor)
echo "acquired with token $token, valid for ${valid:?$reply}"
