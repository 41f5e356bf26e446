# shellcheck shell=bash
# The load tests: overloads, crowds, and others whose result depends on the CPU time that they
# get. The gate skips them, and `.ci/nightly load` runs each alone.

# A package, and a pattern for go test -run. The gate skips it in all packages, so no other
# may have a test of that name.
load_tests=(
	'./tests/bench      ^TestSmoke$'
	'./tests/clients    ^TestScenarios$/^many_(waiters|locks)$'
	'./tests/cmd        ^TestMySQLCrowd$'
	'./tests/daemon     ^TestFollowerCatchesUpOverASlowLink$'
	'./tests/daemon     ^TestLeaderWithASlowDiskIsReplaced$'
	'./tests/daemon     ^TestSlowFollowerCompletesAMajority$'
	'./tests/daemon     ^TestLargeLogAndDamagedFiles$'
	'./tests/daemon     ^TestHundredThousandWaiters$'
	'./tests/daemon     ^TestKeyWithManyReaders$'
	'./tests/daemon     ^TestUnreadListsCostNoLock$'
	'./tests/faulttable ^TestOverloads$'
	'./tests/kubelock   ^TestKubernetes$/^Crowd$'
	'./tests/raftlock   ^TestChaos$'
	'./tests/raftlock   ^TestOperator$'
	'./tests/redislock  ^TestPoolCrowdOnDistantRedis$'
)

# needs_idle_machine prints a pattern for go test -skip: the load tests and the fault table.
needs_idle_machine() {
	local IFS='|'
	echo "^TestFaultTable\$|${load_tests[*]##* }"
}
