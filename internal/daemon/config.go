package daemon

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/go-dlm/dlm/backends/raftlock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/internal/daemon/yamlflags"
	"github.com/go-dlm/dlm/internal/setting"
	"github.com/go-dlm/dlm/internal/setting/settingflag"
)

// DefaultAddr is where the API listens by default.
const DefaultAddr = "127.0.0.1:7420"

// Config holds the daemon's settings. Its flag set is the only schema: flag
// --max-ttl is the variable DLM_SERVE_MAX_TTL and the YAML key max-ttl.
type Config struct {
	// Flags must be parsed before Load.
	Flags *pflag.FlagSet

	file, listen, storeURL     string
	journalURL                 string
	tlsCert, tlsKey, clientCA  string
	clientsFile                string
	allowedHosts               []string
	noUI, uiAllowForce         bool
	loopbackFallback           bool
	configRelative             bool
	insecureListen             bool
	peerCert, peerKey, peerCA  string
	peerName, restoreFile      string
	newCluster                 string
	pauseIfEmpty               bool
	overrides                  Overrides
	logLevel, logFormat        string
	auditLog                   string
	livenessWindow, drainLimit time.Duration
	perClient                  access.Limits
	limits                     server.Limits
	raft                       raftlock.Config
	raftFlags                  *pflag.FlagSet // those that do not apply to --store

	// Set by Load.
	dataBesideConfig string    // identifies a data-dir under config-relative-paths, wherever it leads
	confined         bool      // by loopback-fallback
	location         *location // nil if the data is at an absolute path or on a server
	permit           *permit   // nil if the settings have none
	whyPaused        string    // why there is no valid permit, or ""
	store            *dlmurl.Store
	journal          *history.Location // nil if it is off
	noJournal        error             // why the default journal is off
	auth             *access.Authenticator
	tls              *apiTLS
	credentials      credentials
	warnings         []string
	level            slog.Level
}

// NewConfig returns the default settings.
func NewConfig() *Config {
	c := &Config{Flags: newFlagSet(), raftFlags: newFlagSet(), perClient: access.DefaultLimits(), limits: server.DefaultLimits()}
	f := c.Flags
	f.StringVar(&c.file, "config", "", "YAML `file` with settings")
	f.BoolVar(&c.configRelative, "config-relative-paths", false, "paths in the --config file start at its directory")
	f.StringVar(&c.listen, "listen", DefaultAddr, "`address` of the API")
	f.StringVar(&c.storeURL, "store", "", "serve this Redis, PostgreSQL, MySQL, Kubernetes or SQLite `URL` instead of Raft")
	c.defineRaftFlags(c.raftFlags)
	f.AddFlagSet(c.raftFlags)
	// This is not among raftFlags, because the container image sets it with --store too.
	f.BoolVar(&c.pauseIfEmpty, "pause-if-empty", false, "pause for max-ttl if all nodes' data is gone (default true with --new-cluster)")
	f.StringVar(&c.journalURL, "journal", "", "`URL` of the lock history, or off (default a file in the data directory)")
	c.defineSecurityFlags(f)
	f.BoolVar(&c.loopbackFallback, "loopback-fallback", false, "without TLS and authentication, listen on loopback instead of failing")
	f.BoolVar(&c.noUI, "no-ui", false, "do not serve the web dashboard")
	f.BoolVar(&c.uiAllowForce, "ui-allow-force", false, "allow forced releases from the dashboard")
	c.defineLimitFlags(f)
	f.StringVar(&c.logLevel, "log-level", "info", "debug, info, warn or error")
	f.StringVar(&c.logFormat, "log-format", "text", "text or json")
	f.DurationVar(&c.drainLimit, "drain-timeout", 10*time.Second, "time for calls to finish on shutdown")
	f.VisitAll(settingflag.Normalize)
	return c
}

func newFlagSet() *pflag.FlagSet {
	f := pflag.NewFlagSet("serve", pflag.ContinueOnError)
	f.SortFlags = false
	return f
}

func (c *Config) defineRaftFlags(f *pflag.FlagSet) {
	f.StringVar(&c.raft.Dir, "data-dir", "", "Raft `directory` (default ~/.local/state/dlm/raft)")
	f.StringVar(&c.raft.Name, "name", "", "node name in status and logs")
	f.StringVar(&c.raft.Listen, "peer-listen", "", "`address` for other nodes (default none)")
	f.StringVar(&c.raft.Advertise, "peer-advertise", "", "`address` that other nodes dial (default --peer-listen)")
	f.StringSliceVar(&c.raft.Peers, "peers", nil, "peer `addresses` of the cluster to form or join")
	f.BoolVar(&c.raft.AwaitAdd, "await-add", false, "as a new node, wait for dlm cluster add")
	f.StringVar(&c.newCluster, "new-cluster", "", "skip --pause-if-empty for the first cluster: once, or until this `time`")
	c.defineRestoreFlags(f)
	f.DurationVar(&c.raft.HeartbeatTimeout, "heartbeat-timeout", 500*time.Millisecond, "leader silence that starts an election")
	f.DurationVar(&c.livenessWindow, "liveness-window", 10*time.Second, "longest delay that a dead waiter causes")
	f.StringVar(&c.peerCert, "peer-cert", "", "certificate `file` for mutual TLS between nodes")
	f.StringVar(&c.peerKey, "peer-key", "", "key `file` of --peer-cert")
	f.StringVar(&c.peerCA, "peer-ca", "", "CA `file` that verifies other nodes")
	f.StringVar(&c.peerName, "peer-cert-name", raftlock.DefaultPeerName, "DNS `name` in every peer certificate")
	f.BoolVar(&c.raft.InsecurePeers, "insecure-peers", false, "allow a peer port beyond loopback without TLS")
}

func (c *Config) defineSecurityFlags(f *pflag.FlagSet) {
	f.StringVar(&c.tlsCert, "tls-cert", "", "certificate `file` of the API")
	f.StringVar(&c.tlsKey, "tls-key", "", "key `file` of --tls-cert")
	f.StringVar(&c.clientCA, "tls-client-ca", "", "CA `file` that verifies client certificates")
	f.StringVar(&c.clientsFile, "clients-file", "", "YAML `file` of clients; enables authentication")
	f.BoolVar(&c.insecureListen, "insecure-listen", false, "allow an API beyond loopback without TLS or authentication")
	f.StringSliceVar(&c.allowedHosts, "allowed-hosts", nil, "host `names` accepted without authentication")
	f.StringVar(&c.auditLog, "audit-log", "", "`file` for audit records (default standard error)")
}

func (c *Config) defineLimitFlags(f *pflag.FlagSet) {
	f.DurationVar(&c.perClient.MaxTTL, "max-ttl", c.perClient.MaxTTL, "longest TTL")
	f.DurationVar(&c.limits.MaxWait, "max-wait", c.limits.MaxWait, "longest wait of the Acquire call")
	f.IntVar(&c.perClient.MaxLocks, "max-locks", c.perClient.MaxLocks, "locks per client, held or waited for")
	f.IntVar(&c.perClient.MaxWaiters, "max-waiters", c.perClient.MaxWaiters, "waiters per client")
	f.IntVar(&c.perClient.MaxStreams, "max-streams", c.perClient.MaxStreams, "event streams per client")
	f.IntVar(&c.limits.MaxLocks, "total-max-locks", c.limits.MaxLocks, "locks of all clients")
	f.IntVar(&c.limits.MaxWaiters, "total-max-waiters", c.limits.MaxWaiters, "waiters of all clients")
	f.IntVar(&c.limits.MaxConnections, "max-connections", c.limits.MaxConnections, "client connections")
}

// Load fills unset flags from the environment, then from the file. It validates
// the result and reads the files it names, but neither writes nor connects. The
// error has one line for each problem.
func (c *Config) Load(env dlmurl.Env) error {
	errs := c.applyEnv(env)
	errs = append(errs, c.applyFileWithPaths(env)...)
	if misplaced := c.checkPaths(); len(misplaced) > 0 { // any further check could quote them
		return errors.Join(append(errs, misplaced...)...)
	}
	errs = append(errs, settingflag.ExpandPaths(c.Flags, env, "config", "data-dir")...)
	errs = slices.Concat(errs, c.checkEmptyEnv(env), c.checkRanges(), c.checkLogging(), c.checkListen(), c.loadCredentials())
	if c.Flags.Changed("store") {
		errs = append(errs, c.loadStore(env)...)
	} else {
		errs = append(errs, c.loadRaft(env)...)
	}
	return errors.Join(append(errs, c.loadJournal(env))...)
}

// checkPaths finds PEM text in place of a path. applyFile has checked config.
func (c *Config) checkPaths() (errs []error) {
	c.Flags.VisitAll(func(flag *pflag.Flag) {
		placeholder, _ := pflag.UnquoteUsage(flag)
		if err := setting.CheckPath(flag.Value.String()); err != nil && settingflag.IsPath(placeholder) && flag.Name != "config" {
			errs = append(errs, fmt.Errorf("%s: %w", flag.Name, err))
		}
	})
	return errs
}

func envName(flag *pflag.Flag) string {
	return "DLM_SERVE_" + strings.ToUpper(strings.ReplaceAll(flag.Name, "-", "_"))
}

// checkEmptyEnv keeps a variable that failed to render from selecting a default,
// such as a new cluster or no authentication.
func (c *Config) checkEmptyEnv(env dlmurl.Env) (errs []error) {
	c.Flags.VisitAll(func(flag *pflag.Flag) {
		if value, set := env(envName(flag)); set && strings.TrimSpace(value) == "" && !flag.Changed {
			errs = append(errs, fmt.Errorf("%s is empty; give it a value or unset it", envName(flag)))
		}
	})
	return errs
}

func (c *Config) applyEnv(env dlmurl.Env) (errs []error) {
	c.Flags.VisitAll(func(flag *pflag.Flag) {
		name := envName(flag)
		value, _ := env(name)
		if value = strings.TrimSpace(value); value == "" || flag.Changed {
			return
		}
		if err := yamlflags.Set(flag, value); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", name, err))
		}
	})
	return errs
}

func (c *Config) applyFile(env dlmurl.Env) []error {
	if c.file == "" {
		return nil
	}
	path, err := setting.Path(c.file, env)
	if err != nil {
		return []error{fmt.Errorf("config: %w", err)}
	}
	c.file = path
	data, err := os.ReadFile(c.file)
	if err != nil {
		return []error{fmt.Errorf("config: %w", setting.HideSecret(err))}
	}
	return yamlflags.InFile(c.file, c.applyYAML(data))
}

func (c *Config) applyYAML(data []byte) []error {
	if len(bytes.TrimSpace(data)) == 0 {
		// A failed deployment would otherwise start a new node in the default directory.
		return []error{errors.New("the file is empty")}
	}
	root, err := yamlflags.Parse(data)
	if err != nil {
		return []error{err}
	}
	return yamlflags.Apply(root, c.Flags)
}

// Summary lists the settings that differ from their defaults, without secrets.
func (c *Config) Summary() (lines []string) {
	c.Flags.VisitAll(func(flag *pflag.Flag) {
		switch value := flag.Value.String(); {
		case value == flag.DefValue, flag.Name == "config":
		case flag.Name == "store":
			lines = append(lines, "store: "+c.store.String())
		case flag.Name == "journal" && c.journal != nil:
			lines = append(lines, "journal: "+c.journal.String())
		default:
			lines = append(lines, flag.Name+": "+value)
		}
	})
	return lines
}
