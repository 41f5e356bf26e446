package mysqllock

import (
	"context"
	"database/sql"
	"strings"

	"github.com/go-dlm/dlm/internal/backend/doctor"
)

// variables are system or status variables by lower-case name. Those that the server
// lacks are "".
type variables map[string]string

func (p *pool) show(ctx context.Context, text string) (variables, error) {
	return parseVariables(p.query(ctx, text))
}

// parseVariables takes the result of SHOW.
func parseVariables(rows [][]string, err error) (variables, error) {
	if err != nil {
		return nil, err
	}
	v := variables{}
	for _, row := range rows {
		// MySQL 8.0.26 renamed the variables of semi-synchronous replication.
		name := strings.Replace(strings.ToLower(row[0]), "_sync_master_", "_sync_source_", 1)
		v[name] = row[1]
	}
	return v, nil
}

func readVariables(ctx context.Context, c *sql.Conn) (variables, error) {
	return parseVariables(queryRows(ctx, c, "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('version', 'server_id', 'binlog_format', 'wsrep_on', "+
		"'wsrep_provider', 'group_replication_group_name', 'group_replication_single_primary_mode')"))
}

func (v variables) mariaDB() bool { return strings.Contains(v["version"], "MariaDB") }

// product returns the server's name and version, and the oldest version that is supported.
func (v variables) product() (name, version, oldest string) {
	version, _, _ = strings.Cut(v["version"], "-")
	if v.mariaDB() {
		return "MariaDB", version, "10.6"
	}
	return "MySQL", version, "8.0"
}

func (v variables) verifyVersion() error {
	if name, version, oldest := v.product(); doctor.Older(version, oldest) {
		return problem(ProblemTooOld, nil, "%s %s, must be %s or later; upgrade the server", name, version, oldest)
	}
	return nil
}

// multiPrimary names the kind of cluster if several of its servers accept writes.
func (v variables) multiPrimary() string {
	switch provider := v["wsrep_provider"]; {
	case provider != "" && !strings.EqualFold(provider, "none") && v["wsrep_on"] != "OFF":
		return "a Galera cluster"
	case v["group_replication_group_name"] != "" && v["group_replication_single_primary_mode"] == "OFF":
		return "a multi-primary replication group"
	}
	return ""
}

func (v variables) verify(allowMultiPrimary bool) error {
	if kind := v.multiPrimary(); kind != "" && !allowMultiPrimary {
		return problem(ProblemMultiPrimary, nil, "the server belongs to %s, which can grant a lock twice; %s, or accept the risk "+
			"(allow_multi_primary=true in the URL, Options.AllowMultiPrimary in Go)", kind, singlePrimaryHint)
	}
	return v.verifyVersion()
}
