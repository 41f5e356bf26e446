#!/usr/bin/env bash
# Runs three nodes on loopback until it is interrupted.
#
#   DLM   the binary (default bin/dlm, built if missing)
#   DIR   keeps the data and logs (default: a temporary directory, removed at exit)
#   PORT  the first of six consecutive ports (default 7420)
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
dlm=${DLM:-$root/bin/dlm}
[[ -n ${DLM:-} || -x $dlm ]] || go build -C "$root" -o "$dlm" ./cmd/dlm
dir=${DIR:-$(mktemp -d)}
port=${PORT:-7420}
mkdir -p "$dir"

stop() {
	for pid in $(jobs -pr); do kill "$pid" 2>/dev/null || true; done
	wait
	[[ -n ${DIR:-} ]] || rm -rf "$dir"
}
trap stop EXIT
trap 'exit 0' INT TERM

addr() { echo "127.0.0.1:$((port + $1))"; }

for i in 1 2 3; do
	"$dlm" serve --name "n$i" --data-dir "$dir/n$i" --listen "$(addr $((2 * i - 2)))" \
		--peer-listen "$(addr $((2 * i - 1)))" --peers "$(addr 1),$(addr 3),$(addr 5)" 2>"$dir/n$i.log" &
	echo "n$i: pid $!, log $dir/n$i.log"
done

url="dlm://$(addr 0),$(addr 2),$(addr 4)"
# The logs show that these nodes have the ports, and not another cluster.
ready() {
	(($(grep -ls serving "$dir"/n[123].log | wc -l) == 3)) && status=$("$dlm" --backend "$url" cluster status 2>&1)
}
SECONDS=0
until ready; do
	if (($(jobs -pr | wc -l) < 3 || SECONDS > 60)); then
		echo "cluster.sh: the cluster did not start" >&2
		tail -n 5 "$dir"/n[123].log >&2
		exit 1
	fi
	sleep 0.2
done
printf '\n%s\n\nexport DLM_BACKEND=%s\nPress Ctrl-C to stop.\n' "$status" "$url"
wait
