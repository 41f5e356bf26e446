# The oldest and newest PostgreSQL, in both modes and through PgBouncer.

# Under root the server runs as another user, who cannot read root's cache.
pg_cache=$cache
if [[ $EUID == 0 ]]; then
	pg_cache=/var/cache/dlm-test-servers
fi
pg_tests='ConformancePg(Advisory|Bouncer)?|Check.*|.*WrongSetup|.*BehindPgBouncer|CreateSchema|GrantSQL|Switchover|AdvisoryTokensAfterCrash'
for version in ${POSTGRES_VERSIONS:-12 18}; do
	prefix=$(cache=$pg_cache conda_prefix "postgresql=$version")
	PATH=$prefix/bin:$PATH run_tests "$("$prefix/bin/postgres" --version)" ./tests/pglock "^Test($pg_tests)\$"
done
