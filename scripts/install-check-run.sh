#!/usr/bin/env bash
# The second half of install-check.sh: tries the installations in the absolute directory $1.
set -euo pipefail
cd "$(dirname "$0")/.."
root=$PWD work=$1
processes=5
unset PYTHONPATH NODE_PATH DLM_BACKEND DLM_JOURNAL

fail() {
	echo "install-check: $*" >&2
	exit 1
}

[[ -e $work/built ]] || fail "$work has no installations; run install-check.sh build first"
cd "$work"
mkdir -p home
export HOME=$work/home XDG_STATE_HOME=$work/home/state

# take_turns COMMAND... runs the command several times at once. It must print
# "start TOKEN" and "done TOKEN", without overlap and with rising tokens.
take_turns() {
	local log=$work/turns pids=() pid
	: >"$log"
	for _ in $(seq $processes); do
		"$@" >>"$log" &
		pids+=($!)
	done
	for pid in "${pids[@]}"; do
		wait "$pid" || fail "$1 failed"
	done
	awk -v want=$((2 * processes)) '
		NR % 2 == 1 && ($1 != "start" || $2 <= token) { bad = 1 }
		NR % 2 == 0 && ($1 != "done" || $2 != token) { bad = 1 }
		{ token = $2 + 0 }
		END { exit bad || NR != want }' "$log" || fail "$1 did not take turns:"$'\n'"$(cat "$log")"
}

# check_command DLM VERSION
check_command() {
	local version
	version=$("$1" version)
	echo "$version"
	[[ $version == "dlm "*"$2"* ]] || fail "the version does not name $2"
	[[ $("$1" --version) == "$version" ]] || fail "--version differs from version"
	take_turns "$1" run --quiet report -- sh -c 'echo start $DLM_TOKEN; sleep 0.1; echo done $DLM_TOKEN'
}

dlm=deb/usr/bin/dlm
echo "== the command, from the release and from the deb"
check_command bin/dlm "$(cat version)"
check_command $dlm "$(cat deb-version)"

echo "== the README's example and the service"
take_turns bin/app
LOCK_STORE=sqlite://$work/service.db take_turns bin/service

echo "== the clients"
: >serve.log
$dlm serve --listen 127.0.0.1:0 --data-dir "$work/data" --heartbeat-timeout 1s 2>serve.log &
daemon=$!
trap 'kill $daemon && wait $daemon' EXIT
until address=$(sed -n 's/.*msg=serving addr=\([^ ]*\).*/\1/p' serve.log) && [[ -n $address ]]; do
	kill -0 $daemon || fail "dlm serve failed: $(cat serve.log)"
	sleep 0.1
done
url=dlm://$address

next_token() { $dlm --backend "$url" --connect-timeout 30s run --quiet token -- sh -c 'echo $DLM_TOKEN'; }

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

for environment in python-*/; do
	run_example python python example.py "$environment/bin/python"
done
for project in node-*/; do
	run_example typescript 'ts|js' "$project/example.mjs" node
done
echo "install-check: ok"
