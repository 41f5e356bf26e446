#!/usr/bin/env bash
# Installs Debian packages for the tests, after consent: an answer at the terminal, or
# CI=true or DLM_TEST_INSTALL=true in the environment. Their services are neither started
# nor enabled for the next boot. Those that were there before are left alone.
# Usage: install-packages.sh PACKAGE...
set -euo pipefail
etc=${DPKG_ROOT:-}/etc
policy=${DPKG_ROOT:-}/usr/sbin/policy-rc.d
saved=$policy.before-install-servers

fail() {
	echo "install-packages: $*" >&2
	exit 1
}

command -v apt-get >/dev/null || fail "there is no apt-get here"
if [[ ${CI:-} != true && ${DLM_TEST_INSTALL:-} != true ]]; then
	[[ -t 0 && -t 2 ]] || fail "installing needs your consent; run this at a terminal, or set DLM_TEST_INSTALL=true"
	read -r -p "Install these packages on this machine, without enabling their services: $*? [y/N] " answer
	[[ $answer == [yY] || $answer == yes ]] || fail "nothing was installed"
fi
as_root=()
if [[ $(id -u) != 0 ]]; then
	as_root=(sudo)
	sudo true || fail "installing needs root or sudo"
fi

# boot_links prints the links by which systemd and SysV init start services.
boot_links() {
	{ find "$etc/systemd" "$etc"/rc?.d -type l ! -name 'K[0-9][0-9]*' 2>/dev/null || true; } | LC_ALL=C sort
}

# restore disables what the packages have enabled, and brings the machine's own policy back.
restore() {
	local link
	while read -r link; do
		if [[ $link == "$etc"/rc?.d/* ]]; then
			"${as_root[@]}" mv "$link" "${link%/*}/K${link##*/S}" # without any link, an upgrade would enable it
		else
			"${as_root[@]}" rm -f "$link"
		fi
	done < <(LC_ALL=C comm -13 <(echo "$enabled") <(boot_links))
	"${as_root[@]}" rm -f "$policy"
	if [[ -e $saved || -L $saved ]]; then
		"${as_root[@]}" mv "$saved" "$policy"
	fi
}

enabled=$(boot_links)
# What is saved already was left by a run that was killed: it is the machine's own.
if [[ (-e $policy || -L $policy) && ! -e $saved && ! -L $saved ]]; then
	"${as_root[@]}" mv "$policy" "$saved"
fi
trap restore EXIT
trap 'exit 1' HUP INT TERM
# With this policy no package starts a service.
"${as_root[@]}" rm -f "$policy"
printf '#!/bin/sh\nexit 101\n' | "${as_root[@]}" tee "$policy" >/dev/null
"${as_root[@]}" chmod 755 "$policy"

echo "install-packages: installing $*"
# Another source of packages that is out of order is no reason to give up.
"${as_root[@]}" apt-get -qq update ||
	echo "install-packages: the lists of packages are not all up to date" >&2
"${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -qq install -y --no-install-recommends "$@"
