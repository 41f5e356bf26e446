# Stand-ins that let the runbooks' commands run on one machine.
#
# MACHINES has a directory for each address, and addresses.sed, which turns those
# addresses into ports on loopback. SYSTEMD is the URL at which the test starts and
# stops nodes.

loopback() { sed -E -f "$MACHINES/addresses.sed" <<<"$1"; }

with_loopback() {
	local arg args=()
	for arg in "${@:2}"; do args+=("$(loopback "$arg")"); done
	DLM_BACKEND=$(loopback "${DLM_BACKEND:-}") command "$1" "${args[@]}"
}

dlm() { with_loopback "$DLM" "$@"; }

curl() { with_loopback curl "$@"; }

# on_machine ADDRESS TEXT moves the absolute paths in a text below the machine's directory.
on_machine() {
	mkdir -p "$MACHINES/$1"/{etc/dlm,var/lib/dlm,root}
	sed -E "s#(^|[ >])/(etc|var|root)/#\\1$MACHINES/$1/\\2/#g" <<<"$2"
}

ssh() { (
	machine=$1
	unset DLM_BACKEND
	eval "$(on_machine "$1" "$2")"
); }

scp() {
	local arg args=()
	for arg; do
		if [[ $arg == *:* ]]; then args+=("$(on_machine "${arg%%:*}" "${arg#*:}")"); else args+=("$arg"); fi
	done
	cp "${args[@]}"
	# Nodes on loopback get a suffix, because they might share a state directory.
	if [[ -f ${args[-1]}/dlm.yaml ]]; then sed -i 's/^data-dir: raft-.*/data-dir: raft/' "${args[-1]}/dlm.yaml"; fi
}

systemctl() { command curl -fsS "$SYSTEMD/$machine/$1"; }

dpkg() { [[ -f ${*: -1} ]]; }

useradd() { :; }

chown() { [[ -e ${*: -1} ]]; }
