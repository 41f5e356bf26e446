package pgurl

import (
	"cmp"
	"context"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/internal/reload"
)

// fileParam finds the paths that pgx reads, in either form of a connection string.
var fileParam = regexp.MustCompile(`\b(?:passfile|servicefile|sslrootcert|sslcert|sslkey)\s*=\s*'?([^&'\s]+)`)

// reloadFiles makes each new connection read the password and certificate files again.
// pgx reads them while it parses, so the string is parsed again. The last valid result
// applies while that fails or a file is half-written, as in the middle of a rotation.
func reloadFiles(pool *pgxpool.Config, text string) {
	spec := reload.PEM(filesOf(text)...)
	if slices.ContainsFunc(spec.Paths, reload.ReadOnce) {
		return
	}
	spec.Read, spec.Always = reload.ReadIfPossible, true // a service file can name further files
	last := pool.ConnConfig.Copy()
	// The parser cannot fail, and its calls do not overlap.
	current, _ := reload.Source(spec, func([][]byte) (*pgx.ConnConfig, error) {
		// A changed service file or environment must not move the client to other locks.
		if fresh, err := parsePoolConfig(text); err == nil && sameDatabase(fresh.ConnConfig, last) {
			fresh.ConnConfig.Password = cmp.Or(fresh.ConnConfig.Password, last.Password)
			last = fresh.ConnConfig
		}
		return last, nil
	})
	pool.BeforeConnect = func(_ context.Context, config *pgx.ConnConfig) error {
		settings := config.RuntimeParams
		*config = *current().Copy()
		config.RuntimeParams = settings
		return nil
	}
}

// reloadPassword overrides the password of each new connection.
func reloadPassword(pool *pgxpool.Config, password func() string) {
	next := pool.BeforeConnect
	pool.BeforeConnect = func(ctx context.Context, config *pgx.ConnConfig) (err error) {
		if next != nil {
			err = next(ctx, config)
		}
		config.Password = password()
		return err
	}
}

func sameDatabase(a, b *pgx.ConnConfig) bool {
	return a.Database == b.Database && slices.Equal(Addrs(a), Addrs(b))
}

// filesOf returns the files that pgx may read for a connection string. Some do not exist.
func filesOf(text string) (paths []string) {
	for _, variable := range []string{"PGPASSFILE", "PGSERVICEFILE", "PGSSLROOTCERT", "PGSSLCERT", "PGSSLKEY"} {
		paths = append(paths, os.Getenv(variable))
	}
	for _, match := range fileParam.FindAllStringSubmatch(text, -1) {
		decoded, _ := url.PathUnescape(match[1]) // fails only in a key=value string
		paths = append(paths, match[1], decoded)
	}
	if home, err := os.UserHomeDir(); err == nil {
		paths = append(paths, filepath.Join(home, ".postgresql", "root.crt"), filepath.Join(home, ".postgresql", "postgresql.crt"))
	}
	return slices.DeleteFunc(slices.Compact(paths), func(path string) bool { return path == "" })
}
