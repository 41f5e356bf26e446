#!/usr/bin/env bash
# Runs a command with a temporary home directory, so that tests neither depend on the
# user's files nor change them. Caches and the settings of package registries stay.
# Afterwards it lists what the tests have skipped or not checked; see internal/testskip.
#
# Temporary files go to memory if there is room, unless TMPDIR is set. On a disk that a
# compiler writes to, one sync can take seconds, and servers would miss their deadlines.
set -euo pipefail
if [[ -n ${DLM_TEST_SKIPS:-} ]]; then
	exec "$@" # an enclosing call has done this
fi

{
	read -r GOCACHE
	read -r GOMODCACHE
	read -r GOPATH
	read -r GOENV
} < <(go env GOCACHE GOMODCACHE GOPATH GOENV)
export GOCACHE GOMODCACHE GOPATH GOENV
export XDG_CACHE_HOME=${XDG_CACHE_HOME:-$HOME/.cache}
export npm_config_cache=${npm_config_cache:-$HOME/.npm} npm_config_userconfig=${npm_config_userconfig:-$HOME/.npmrc}
export MAMBA_ROOT_PREFIX=${MAMBA_ROOT_PREFIX:-$HOME/.local/share/mamba}

# has_memory reports whether /dev/shm has 4 GB free, and can hold the tests' programs.
has_memory() {
	local options free
	read -r options free < <(findmnt --bytes --noheadings --output OPTIONS,AVAIL /dev/shm 2>/dev/null | tail -n 1) &&
		[[ $options != *noexec* ]] && ((free >= 4 << 30))
}

memory=
if [[ -z ${TMPDIR:-} ]] && has_memory; then
	memory=$(mktemp -d /dev/shm/dlm-XXX)
	chmod 1777 "$memory" # some servers run as another user
	export TMPDIR=$memory
fi
home=$(mktemp -d "${TMPDIR:-/tmp}/dlm-home-XXXXXX")
trap 'rm -rf "${memory:-$home}"' EXIT
export HOME=$home DLM_TEST_SKIPS=$home/skipped
# .ci/run and .ci/nightly name a file of their own, and print it themselves.
export DLM_TEST_UNCHECKED=${DLM_TEST_UNCHECKED:-$home/unchecked}
unset XDG_CONFIG_HOME XDG_DATA_HOME XDG_STATE_HOME STATE_DIRECTORY SUDO_USER SUDO_HOME
go telemetry off # its background process would write to the directory after the command

status=0
"$@" || status=$?
if [[ -s $DLM_TEST_SKIPS ]]; then
	echo
	echo "Skipped tests, and why:"
	sort "$DLM_TEST_SKIPS" | uniq -c
fi
if [[ -s $home/unchecked ]]; then
	echo
	echo "Not checked, and why:"
	cat "$home/unchecked"
fi
exit $status
