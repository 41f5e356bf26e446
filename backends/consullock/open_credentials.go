package consullock

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/internal/setting"
	"github.com/go-dlm/dlm/internal/storeurl"
)

// tokenSource returns the token for each request. For "", Consul's client chooses.
func tokenSource(cfg *Config) func() string {
	if cfg.TokenSource != nil {
		return cfg.TokenSource
	}
	// The client reads this file once, which is all that a pipe allows.
	path := os.Getenv(api.HTTPTokenFileEnvName)
	if info, err := os.Stat(path); cfg.Token != "" || err != nil || !info.Mode().IsRegular() {
		return func() string { return "" }
	}
	token, _ := storeurl.SecretFile(path) // it yields "" while the file is empty, which the client accepts
	return token
}

// withoutToken replaces the client's error for a missing token file, which quotes the
// variable even if it holds the token itself.
func withoutToken(err error) error {
	path := os.Getenv(api.HTTPTokenFileEnvName)
	if _, missing := os.Stat(path); path != "" && missing != nil && strings.Contains(err.Error(), path) {
		return fmt.Errorf("token file in %s: %w", api.HTTPTokenFileEnvName, setting.HideSecret(missing))
	}
	return err
}

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

var errHandshakeTimeout = errors.New("TLS handshake timeout")

// withTLS adds a handshake with the current configuration to each connection. It
// returns nil if cfg has no TLS.
func withTLS(dial dialFunc, cfg *Config) dialFunc {
	fixed, source := cfg.TLS.Clone(), cfg.TLSSource
	if source == nil && fixed == nil {
		return nil
	}
	if source == nil {
		source = func() *tls.Config { return fixed }
	}
	configs := storeurl.TLSSource(func() *tls.Config { return source().Clone() })
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		raw, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
		defer cancel()
		conn := tls.Client(raw, configs.For(address))
		if err := conn.HandshakeContext(ctx); err != nil {
			raw.Close()
			if ctx.Err() != nil {
				return nil, errHandshakeTimeout
			}
			return nil, err
		}
		return conn, nil
	}
}
