package pgurl

import (
	"cmp"
	"context"
	"net/url"
	"os"
	"regexp"
	"slices"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// fileParam finds the paths that pgx reads, in either form of a connection string.
var fileParam = regexp.MustCompile(`\b(?:passfile|servicefile|sslrootcert|sslcert|sslkey)\s*=\s*'?([^&'\s]+)`)

// reloadFiles makes each new connection read the password and certificate files again.
// pgx reads them while it parses, so the string is parsed again. The last valid result
// applies while that fails, as it does in the middle of a rotation.
func reloadFiles(pool *pgxpool.Config, text string) {
	if readsStream(text) {
		return
	}
	var mu sync.Mutex
	last := pool.ConnConfig.Copy()
	pool.BeforeConnect = func(_ context.Context, config *pgx.ConnConfig) error {
		mu.Lock()
		defer mu.Unlock()
		// A changed service file or environment must not move the client to other locks.
		if fresh, err := parsePoolConfig(text); err == nil && sameDatabase(fresh.ConnConfig, last) {
			fresh.ConnConfig.Password = cmp.Or(fresh.ConnConfig.Password, last.Password)
			last = fresh.ConnConfig
		}
		settings := config.RuntimeParams
		*config = *last.Copy()
		config.RuntimeParams = settings
		return nil
	}
}

// reloadPassword overrides the password of each new connection.
func reloadPassword(pool *pgxpool.Config, password func() string) {
	reload := pool.BeforeConnect
	pool.BeforeConnect = func(ctx context.Context, config *pgx.ConnConfig) (err error) {
		if reload != nil {
			err = reload(ctx, config)
		}
		config.Password = password()
		return err
	}
}

func sameDatabase(a, b *pgx.ConnConfig) bool {
	return a.Database == b.Database && slices.Equal(Addrs(a), Addrs(b))
}

// readsStream reports whether one of the files is a pipe or a terminal, which can be read only once.
func readsStream(text string) bool {
	var paths []string
	for _, variable := range []string{"PGPASSFILE", "PGSERVICEFILE", "PGSSLROOTCERT", "PGSSLCERT", "PGSSLKEY"} {
		paths = append(paths, os.Getenv(variable))
	}
	for _, match := range fileParam.FindAllStringSubmatch(text, -1) {
		decoded, _ := url.PathUnescape(match[1]) // fails only in a key=value string
		paths = append(paths, match[1], decoded)
	}
	return slices.ContainsFunc(paths, func(path string) bool {
		info, err := os.Stat(path)
		return err == nil && !info.Mode().IsRegular() && path != os.DevNull
	})
}
