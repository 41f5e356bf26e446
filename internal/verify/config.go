package verify

import (
	"cmp"
	"crypto/rand"
	"errors"
	"os/exec"
	"strings"
	"time"

	"github.com/go-dlm/dlm/internal/storeurl"
)

// Defaults of [Config].
const (
	DefaultPrefix  = "dlm-verify/"
	DefaultClients = 3
	DefaultTTL     = 10 * time.Second
	DefaultRate    = 15
	// DefaultRecoveryLimit is twice the minute for which Consul can keep a dead waiter.
	DefaultRecoveryLimit = 2 * time.Minute

	defaultProbeRate     = 5
	defaultProbeDeadline = 5 * time.Second
)

// Config describes a run. A zero field means its default.
type Config struct {
	// Store is the title of the run. It must not contain secrets.
	Store string
	// URL returns a client's store URL, which is sent to it through a pipe.
	URL func(client int) string
	// Files replaces the files that the URLs name. It is sent through the same pipe.
	Files storeurl.Files
	// Command returns a command that becomes the client process without forking,
	// and calls [ServeIfClient]. The default is the running program.
	Command func(client int) *exec.Cmd
	// Open, if set, makes the clients goroutines. They cannot be killed or paused.
	Open Opener

	// Prefix begins every key. A random name for the run follows it.
	Prefix  string
	Clients int
	// Seed fixes each client's choices, but not their interleaving.
	Seed uint64
	TTL  time.Duration
	// Rate bounds the mean number of contended acquisitions per second of all clients.
	Rate float64
	// ProbeRate is the number of probes per second of all clients.
	ProbeRate float64
	// ProbeDeadline is the time within which a probe must be granted.
	ProbeDeadline time.Duration
	// RecoveryLimit bounds the recovery after a fault, and the expiry of leftovers.
	RecoveryLimit time.Duration
	// Sharing adds a pool and a shard group to the workload of each [SharingClient].
	Sharing bool
}

func (c *Config) header() (Header, error) {
	if c.URL == nil && c.Open == nil {
		return Header{}, errors.New("verify: Config needs URL or Open")
	}
	if c.Clients < 0 || min(c.Rate, c.ProbeRate) < 0 || min(c.TTL, c.ProbeDeadline, c.RecoveryLimit) < 0 {
		return Header{}, errors.New("verify: Config has a negative count, rate or duration")
	}
	return Header{
		Format:        historyFormat,
		Store:         c.Store,
		Started:       time.Now().UTC(),
		Prefix:        cmp.Or(c.Prefix, DefaultPrefix) + strings.ToLower(rand.Text()[:10]) + "/",
		Seed:          c.Seed,
		Clients:       cmp.Or(c.Clients, DefaultClients),
		TTL:           cmp.Or(c.TTL, DefaultTTL),
		Rate:          cmp.Or(c.Rate, DefaultRate),
		ProbeRate:     cmp.Or(c.ProbeRate, defaultProbeRate),
		ProbeDeadline: cmp.Or(c.ProbeDeadline, defaultProbeDeadline),
		RecoveryLimit: cmp.Or(c.RecoveryLimit, DefaultRecoveryLimit),
		Sharing:       c.Sharing,
	}, nil
}
