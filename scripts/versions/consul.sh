# Only the version that tests/servers/consulnode builds is obtainable: Debian has
# no Consul package, and conda-forge's 1.7 is older than the backend supports.
run_tests "Consul 1.14" ./tests/consullock '^Test(ConformanceSingle|Check|NodePermissions)$'
