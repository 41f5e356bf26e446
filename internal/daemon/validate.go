package daemon

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/raftlock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

func (c *Config) checkRanges() (errs []error) {
	c.Flags.VisitAll(func(flag *pflag.Flag) {
		if n, err := c.Flags.GetInt(flag.Name); err == nil && n < 1 {
			errs = append(errs, fmt.Errorf("%s is %d, must be at least 1", flag.Name, n))
			_ = flag.Value.Set(flag.DefValue) // or each client would inherit the error
		}
		// An unset shell variable must not turn authentication off or move the data.
		if flag.Changed && (flag.Value.String() == "" || flag.Name == "peers" && len(c.raft.Peers) == 0) {
			errs = append(errs, fmt.Errorf("%s is empty; give it a value or leave it out", flag.Name))
		}
		shortest, longest := time.Millisecond, dlm.MaxTTL
		switch flag.Name {
		case "liveness-window":
			longest = time.Hour
		case "grant-delay":
			shortest = 0
		}
		if d, err := c.Flags.GetDuration(flag.Name); err == nil && (d < shortest || d > longest) {
			errs = append(errs, fmt.Errorf("%s is %v, must be between %v and %v", flag.Name, d, shortest, longest))
			_ = flag.Value.Set(flag.DefValue)
		}
	})
	return errs
}

func (c *Config) checkLogging() (errs []error) {
	if c.level.UnmarshalText([]byte(c.logLevel)) != nil {
		errs = append(errs, fmt.Errorf("log-level is %q, must be debug, info, warn or error", c.logLevel))
	}
	if c.logFormat != "text" && c.logFormat != "json" {
		errs = append(errs, fmt.Errorf("log-format is %q, must be text or json", c.logFormat))
	}
	return append(errs, c.checkOutput("audit-log", c.auditLog, false))
}

func (c *Config) checkListen() []error {
	c.allowedHosts = apiconv.Map(c.allowedHosts, strings.TrimSpace)
	host, port, _ := net.SplitHostPort(c.listen)
	if _, err := strconv.ParseUint(port, 10, 16); err != nil || strings.ContainsAny(host, " /,") {
		return []error{fmt.Errorf("listen is %q, must be HOST:PORT", c.listen)}
	}
	if host == "localhost" || net.ParseIP(host).IsLoopback() || c.insecureListen || c.clientsFile != "" && c.tlsCert != "" {
		return nil
	}
	if c.loopbackFallback && c.clientsFile == "" && c.tlsCert == "" {
		c.listen, c.confined = net.JoinHostPort("127.0.0.1", port), true
		return nil
	}
	return []error{fmt.Errorf("listen is %q, beyond loopback: set clients-file, tls-cert and tls-key, or insecure-listen", c.listen)}
}

func (c *Config) loadCredentials() (errs []error) {
	var err error
	c.auth, err = access.NewAuthenticator(c.clientsFile, c.perClient)
	if errs = append(errs, err); err == nil && c.auth.Enabled() {
		c.credentials.files = append(c.credentials.files, watchedFiles{"clients-file", c.auth.Files()})
	}
	if c.clientCA != "" && (c.tlsCert == "" || c.clientsFile == "") {
		errs = append(errs, errors.New("tls-client-ca needs tls-cert, and a clients-file with certificate-names"))
	}
	if (c.tlsCert == "") != (c.tlsKey == "") {
		return append(errs, errors.New("tls-cert and tls-key must be set together"))
	}
	if c.tlsCert != "" {
		errs = append(errs, c.loadAPITLS())
	}
	return errs
}

func (c *Config) loadStore(env dlmurl.Env) (errs []error) {
	c.raftFlags.VisitAll(func(flag *pflag.Flag) {
		if flag.Changed {
			errs = append(errs, fmt.Errorf("%s is a Raft setting and cannot be combined with store", flag.Name))
		}
	})
	var err error
	if c.store, err = dlmurl.Parse(c.storeURL, env); err != nil {
		return append(errs, fmt.Errorf("store: %w", err))
	}
	if reason := unservable(c.store.Name, strings.ToLower(c.storeURL)); reason != nil {
		errs = append(errs, fmt.Errorf("store: cannot serve %v: %w; use Redis, PostgreSQL tables, MySQL, Kubernetes or SQLite", c.store, reason))
	}
	if c.store.File != "" && exists(filepath.Dir(c.store.File)) { // or it is created
		errs = append(errs, c.checkOutput("store", c.store.File, false))
	}
	return append(errs, c.checkStoreFile(env))
}

var (
	advisoryURL = regexp.MustCompile(`\bmode=advisory\b`)
	quorumURL   = regexp.MustCompile(`^[^:]*quorum[^:]*:`)
)

// unservable refuses a store without connecting, for --check. The server checks
// the opened store's properties as well.
func unservable(name, storeURL string) error {
	switch {
	case name == "etcd", name == "zookeeper", name == "consul", name == "postgres" && advisoryURL.MatchString(storeURL):
		return server.ErrSessionStore
	case name == "redis" && quorumURL.MatchString(storeURL):
		return server.ErrQuorumStore
	case name == "dlm":
		return errors.New("it is a daemon itself")
	}
	return nil
}

func (c *Config) loadRaft(env dlmurl.Env) (errs []error) {
	errs = append(errs, c.loadDataDir(env))
	c.raft.Peers = apiconv.Map(c.raft.Peers, strings.TrimSpace)
	errs = append(errs, c.loadPeerTLS(), c.checkPorts(), c.checkOutput("data-dir", c.raft.Dir, true))
	errs = append(errs, c.loadRestore(), c.loadPermit(env))
	if err := c.raft.Validate(); err != nil {
		errs = append(errs, raftProblems(err)...)
	}
	// checkRanges has validated these.
	c.raft.MaxLocks, c.raft.MaxWaiters = c.limits.MaxLocks, c.limits.MaxWaiters
	if c.Flags.Changed("max-ttl") { // the default is the same, but does not lengthen a restore's pause
		c.raft.MaxTTL = c.perClient.MaxTTL
	}
	return errs
}

// raftSettings maps the fields of raftlock.Config to settings.
var raftSettings = map[string]string{
	"Dir": "data-dir", "Name": "name", "Listen": "peer-listen", "Advertise": "peer-advertise", "Peers": "peers",
	"AwaitAdd": "await-add", "TLS": "peer-cert", "InsecurePeers": "insecure-peers", "HeartbeatTimeout": "heartbeat-timeout",
	"Restore": "restore",
}

func raftProblems(err error) []error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return apiconv.Map(joined.Unwrap(), nameSetting)
	}
	return []error{nameSetting(err)}
}

// SettingError is a Raft setting that is invalid or does not fit the data directory.
type SettingError struct{ error }

// nameSetting rewrites a raftlock.ConfigError in terms of settings.
func nameSetting(err error) error {
	e, ok := errors.AsType[*raftlock.ConfigError](err)
	if !ok {
		return err
	}
	hints := strings.NewReplacer("configure peer TLS", "set peer-cert, peer-key and peer-ca", "explicitly allow insecure peers", "insecure-peers")
	return SettingError{fmt.Errorf("%s %s", cmp.Or(raftSettings[e.Field], e.Field), hints.Replace(e.Problem))}
}
