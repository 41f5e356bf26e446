#!/usr/bin/env bash
# Runs a test binary and suspends it at random moments, as a busy machine would:
#
#	scripts/go-test.sh -exec "$PWD/scripts/stall.sh" PACKAGE
#
# A test that fails only here depends on the machine's speed. Each stall lasts
# STALL seconds (default 0.4), and the next follows within GAP_MS milliseconds
# (default 2000). Servers and other child processes keep running.
set -euo pipefail
stall=${STALL:-0.4} gap=${GAP_MS:-2000}
if ! [[ $stall =~ ^[0-9]+(\.[0-9]+)?$ && $gap =~ ^[1-9][0-9]*$ ]]; then
	echo 'stall.sh: STALL must be a number of seconds, and GAP_MS a positive integer' >&2
	exit 2
fi

# The outer subshell exits at once, so that the test has no unexpected child.
(
	while ms=$((RANDOM % gap)) && sleep "$((ms / 1000)).$(printf %03d $((ms % 1000)))" && kill -STOP $$; do
		sleep "$stall"
		kill -CONT $$
	done &
) </dev/null >/dev/null 2>&1
exec "$@"
