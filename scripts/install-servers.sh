#!/usr/bin/env bash
# Installs the missing servers and programs that the tests of some stores start, or without
# arguments those of all tests. It says nothing if there is nothing to do.
# Usage: install-servers.sh [STORE...]
#
# What Debian lacks goes into the user's cache: it is built, or comes from conda-forge.
# Debian's packages are left to install-packages.sh, which asks first.
set -euo pipefail
root=$(cd "$(dirname "$0")/.." && pwd)
stores=" $* "

# needed STORE,... reports whether one of these stores was asked for.
needed() {
	local store
	[[ $stores == "  " ]] && return
	for store in ${1//,/ }; do
		[[ $stores == *" $store "* ]] && return
	done
	return 1
}

# The packaged versions, etcd 3.4 and Consul 1.7, are too old to be the only ones tested.
builds=()
if needed etcd,kubernetes; then builds+=(etcdnode); fi
if needed consul; then builds+=(consulnode); fi
if [[ ${#builds[@]} != 0 ]]; then
	# Where they cannot be built, tests skip them, or fail if they must not.
	(cd "$root" && go run ./tests/servers/buildservers "${builds[@]}") ||
		echo "install-servers: not all servers could be built" >&2
fi

# conda_install PACKAGE=VERSION... installs into the user's cache, once. The directory
# is named after the first package, as tests/servers/conda.go expects.
conda_install() (
	dir=${XDG_CACHE_HOME:-$HOME/.cache}/dlm-test-servers/${1/=/-}
	[[ ! -e $dir/installed ]] || return 0
	command -v micromamba >/dev/null || return 1
	mkdir -p "${dir%/*}" && exec 9>"$dir.lock" || return 1
	if command -v flock >/dev/null; then # macOS has none
		flock 9
	fi
	[[ ! -e $dir/installed ]] || return 0
	echo "install-servers: installing $*"
	rm -rf "$dir"
	micromamba create -q -y -p "$dir" --override-channels -c conda-forge "$@" </dev/null && touch "$dir/installed"
)

while read -r -a specs; do
	if needed "${specs[0]%%-*}" && ! conda_install "${specs[@]}"; then
		problem="cannot install ${specs[*]}, which needs micromamba and access to conda-forge"
		if [[ -n ${CI:-}${DLM_TEST_REQUIRE:-} ]]; then
			echo "install-servers: $problem" >&2
			exit 1
		fi
		echo "install-servers: SKIPPING the tests on ${specs[0]%%-*}: $problem" >&2
	fi
done <"$root/tests/servers/conda.txt"

# The program or file that tests look for, the Debian package that has it, and the stores
# whose tests need it.
programs='
redis-server    redis-server     redis
redis-sentinel  redis-sentinel   redis
etcd            etcd-server      etcd
postgres        postgresql       postgres
pgbouncer       pgbouncer        postgres
pgpool          pgpool2          postgres
mariadbd        mariadb-server   mysql
java            openjdk-17-jre-headless           zookeeper
/usr/share/java/zookeeper.jar  libzookeeper-java  zookeeper
nginx           nginx
systemd-analyze systemd
chromium        chromium
chromedriver    chromium-driver
curl            curl
less            less
shellcheck      shellcheck
python3         python3
promtool        prometheus
nft             nftables
ip              iproute2
'
# Some programs are where only their own tools look for them.
elsewhere='/usr/lib/postgresql/*/bin /usr/pgsql-*/bin /usr/sbin'

there() {
	local dir
	[[ -e $1 && $1 == /* ]] || command -v "$1" >/dev/null && return
	for dir in $elsewhere; do
		[[ -x $dir/$1 ]] && return
	done
	return 1
}

packages=()
while read -r program package users; do
	if [[ -n $program ]] && needed "$users" && ! there "$program"; then
		packages+=("$package")
	fi
done <<<"$programs"

# Tests skip what they cannot start, or fail if they must not skip it: that is for them to say.
if [[ ${#packages[@]} != 0 ]] && ! "$root/scripts/install-packages.sh" "${packages[@]}"; then
	echo "install-servers: going on without these Debian packages: ${packages[*]}" >&2
fi
