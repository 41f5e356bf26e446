package raftlock

import (
	"cmp"
	"fmt"

	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
)

// CheckDir reports why [Start] would refuse the contents of Dir with this valid
// configuration. It changes nothing. It cannot read the log of a running node.
func (c *Config) CheckDir() error {
	cfg := *c
	cfg.Advertise = cmp.Or(cfg.Advertise, cfg.Listen)
	cfg.setDefaults()
	identity, size, err := storage.Inspect(cfg.Dir)
	if err != nil {
		return storageError(cfg.Dir, err)
	}
	return cmp.Or(cfg.checkClusterSize(size), cfg.Restore.checkApplied(identity.Cluster))
}

// checkClusterSize keeps a member from running as a standalone node.
func (c *Config) checkClusterSize(size int) error {
	if size > 1 && c.standalone() {
		return &ConfigError{Field: "Peers", Problem: fmt.Sprintf("is required: the data directory belongs to a cluster of %d", size)}
	}
	return nil
}
