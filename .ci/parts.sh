# shellcheck shell=bash
# Runs the parts of a tier. .ci/run and .ci/nightly source this file, declare each part with
# `part` and a function part_NAME, and call run_parts.

export CI=true # servers are installed without a question, and a skipped test fails
# As in the Makefile, so that both use the same entries of the build cache.
export GOWORK='' GOFLAGS="${GOFLAGS:+$GOFLAGS }-buildvcs=false -trimpath"

parts=()
declare -A summaries
dry_run=false
# Whether a part fails if one of its tests could not make a check; see internal/testskip.
require_checked=false

# part NAME SUMMARY declares a part.
part() {
	parts+=("$1")
	summaries[$1]=$2
}

# run COMMAND... prints a command of a part and runs it. If it fails, so does the part, after
# its other commands. tools/tiers reads the printed commands. Whatever a part does without
# `run` also happens in a dry run.
run() {
	local word line=+
	kill -0 $$ 2>/dev/null || exit # the script was killed, but not this subshell
	for word; do
		[[ $word =~ ^[[:alnum:]_./,:=-]+$ ]] || word=${word@Q}
		line+=" $word"
	done
	echo "$line"
	if ! $dry_run && ! "$@" </dev/null; then
		part_status=1
	fi
}

usage() {
	local name
	echo "usage: $0 [--list | --dry-run] [PART...]"
	echo
	echo "It needs root, and installs the servers that are missing."
	echo "Without a name, all parts run:"
	for name in "${parts[@]}"; do
		printf '  %-12s%s\n' "$name" "${summaries[$name]}"
	done
}

# run_part NAME runs a part, and adds its row to the table.
run_part() {
	local name=$1 start=$SECONDS result=passed status unchecked
	printf '\n== %s (%ds)\n' "$name" "$SECONDS"
	: >"$DLM_TEST_UNCHECKED"
	# In the condition of an `if`, the subshell would ignore its own `set -e`.
	set +e
	(
		set -e
		trap 'exit 130' INT
		part_status=0
		"part_$name"
		exit $part_status
	)
	status=$?
	set -e
	unchecked=$(wc -l <"$DLM_TEST_UNCHECKED")
	sed 's/^/not checked: /' "$DLM_TEST_UNCHECKED"
	if ((status != 0)) || { $require_checked && ((unchecked != 0)); }; then
		result=FAILED
		verdict=FAILED
	fi
	add_row "$name" "$result" $((SECONDS - start)) "$unchecked"
}

# add_row NAME RESULT SECONDS [UNCHECKED]
add_row() {
	table+=$(printf '\n%-12s%-8s%3dm%02ds%13s' "$1" "$2" $(($3 / 60)) $(($3 % 60)) "${4:-}")
}

# run_parts ARGUMENT... runs the parts that the arguments name, and prints their table.
run_parts() {
	local argument name selected=() verdict=passed table='part        result     time  not checked'
	for name in $(compgen -A function part_); do
		if [[ $name != part_setup && -z ${summaries[${name#part_}]:-} ]]; then
			echo "$0: nothing runs $name; declare it with: part ${name#part_} SUMMARY" >&2
			return 2
		fi
	done
	for argument; do
		case $argument in
		-h | --help)
			usage
			return
			;;
		--list)
			printf '%s\n' "${parts[@]}"
			return
			;;
		--dry-run) dry_run=true ;;
		*)
			if [[ -z $argument || -z ${summaries[$argument]:-} ]]; then
				echo "$0: no part or option ${argument@Q}" >&2
				usage >&2
				return 2
			fi
			selected+=("$argument")
			;;
		esac
	done
	((${#selected[@]} != 0)) || selected=("${parts[@]}")

	DLM_TEST_UNCHECKED=$(mktemp)
	export DLM_TEST_UNCHECKED
	trap 'rm -f "$DLM_TEST_UNCHECKED"' EXIT
	# go test exits normally on an interrupt, so the next command would start.
	trap 'printf "\n%s\n" "$table"; exit 130' INT

	run_part setup
	for name in "${selected[@]}"; do
		run_part "$name"
	done
	add_row total "$verdict" "$SECONDS"
	$dry_run || printf '\n%s\n' "$table"
	[[ $verdict == passed ]]
}

# Every run begins with this part.
part_setup() {
	run go version
	run node --version
	run git -c safe.directory='*' --no-pager log -1 --format='commit %H'
	run make client-tools servers
}
