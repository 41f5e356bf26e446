package daemon

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/certs"
)

// Nodes that all find their data directories empty cannot tell a first start from the
// loss of their volumes, after which old holders may still be working. With
// pause-if-empty they assume the loss, unless a permit says that the cluster is new.

// endPauseAdvice ends each message about a pause.
const endPauseAdvice = "if no holder of an earlier cluster can still be working, `dlm cluster shorten-pause 0s` ends the pause"

// A marker is a file that says that a permit is used up. Its name has the permit's ID.
const (
	markerPrefix = "new-cluster-"
	markerSuffix = ".used"
)

// once is the value of new-cluster, and the ID, of a permit that does not expire.
const once = "once"

// permit is the permission to create a cluster that grants at once. It is used up when
// the node first has a cluster.
type permit struct {
	// until is zero for a permit that does not expire.
	until time.Time
	// id is once, or identifies the files of one `dlm cluster init`, so that those of another
	// work where earlier ones were used.
	id string
	// dirs are where markers are written and looked for. They are outside the data
	// directory, so that the markers survive its loss.
	dirs []string
	// needsMarker says that the permit is void unless a marker can be written, because
	// nothing else would ever end it.
	needsMarker bool
}

// loadPermit decides whether a cluster that this node helps to create must pause.
func (c *Config) loadPermit(env dlmurl.Env) error {
	p := &permit{id: once}
	switch {
	case c.newCluster == once:
		p.needsMarker = true
	case c.newCluster != "":
		var err error
		if p.until, err = time.Parse(time.RFC3339, c.newCluster); err != nil {
			return fmt.Errorf("new-cluster is %q, must be %s or a time such as 2030-01-02T15:04:05Z", c.newCluster, once)
		}
		p.id = p.until.UTC().Format("20060102T150405.999999999Z")
	case c.Flags.Changed("pause-if-empty") || !c.hasShippedFile():
		c.raft.PauseIfEmpty, c.whyPaused = c.pauseIfEmpty, "new-cluster is not set"
		return nil
	case c.dataBesideConfig != "":
		// The files of an older `dlm cluster init` have no time, but a CA of their own.
		if ca, err := os.ReadFile(c.peerCA); err == nil {
			p.id = fmt.Sprintf("%.8x", sha256.Sum256(ca))
			p.until = olderInitDeadline(ca)
		}
	}
	p.dirs = c.markerDirs(env, p.id != once)
	c.permit = p
	c.whyPaused = p.problem(time.Now())
	c.raft.PauseIfEmpty = c.whyPaused != "" && !c.pauseDisabled()
	return nil
}

// olderInitDeadline returns the time an hour after an older `dlm cluster init` created the
// first CA of a bundle. It is zero if the CAs are the operator's own.
func olderInitDeadline(bundle []byte) time.Time {
	const namePrefix, backdated = "dlm CA ", time.Hour // as that release wrote them
	authorities, _ := certs.ParseBundle(bundle)        // a node does not start with a damaged bundle
	for _, ca := range authorities {
		if strings.HasPrefix(ca.Subject.CommonName, namePrefix) {
			return ca.NotBefore.Add(backdated + time.Hour)
		}
	}
	return time.Time{}
}

func (c *Config) pauseDisabled() bool { return c.Flags.Changed("pause-if-empty") && !c.pauseIfEmpty }

// checkRebuild reports whether these settings pause grants on a new host, which has no markers.
func (c *Config) checkRebuild(now time.Time) driver.Finding {
	const risk = "if all hosts are rebuilt with these settings, keys that are still held are granted again"
	f := driver.Finding{
		Check: "empty start", Severity: driver.SeverityWarning,
		Fix: "set pause-if-empty: true, here and in the copies from which you rebuild hosts",
	}
	cause := "pause-if-empty is not set"
	if c.newCluster != "" {
		cause = "new-cluster is set"
		f.Fix = "remove new-cluster and " + f.Fix
	}
	switch p := c.permit; {
	case c.pauseDisabled():
		f.Detail = "pause-if-empty is false: " + risk
	case p == nil && c.pauseIfEmpty, p != nil && p.expired(now):
		return driver.Finding{Check: f.Check, Detail: "grants pause if all nodes lose their data"}
	case p == nil || p.until.IsZero():
		f.Detail = cause + ": " + risk
	default:
		f.Detail = cause + ": until " + p.until.Format(time.RFC3339) + ", " + risk
		f.Fix = "wait until then, or " + f.Fix
	}
	return f
}

// hasShippedFile reports whether the config file is in the package's place, or has the
// form that `dlm cluster init` writes. Those of older releases lack new-cluster. They get
// a permit too, so their first start still grants at once.
func (c *Config) hasShippedFile() bool {
	return c.dataBesideConfig != "" || c.file != "" && sameFile(filepath.Dir(c.file), packagedConfigDir)
}

// markerDirs lists the config file's directory, and the log directory of a systemd unit,
// which cannot write to the first. A home directory serves unrelated nodes, so only a
// permit with an ID of its own uses it.
func (c *Config) markerDirs(env dlmurl.Env, useHome bool) (dirs []string) {
	if dir, err := filepath.Abs(filepath.Dir(c.file)); c.file != "" && err == nil {
		dirs = append(dirs, dir)
	}
	if dir, _ := env("LOGS_DIRECTORY"); filepath.IsAbs(dir) {
		dirs = append(dirs, dir)
	}
	if useHome {
		for _, home := range homeDirs(env) {
			dirs = append(dirs, filepath.Join(home, homeStateDir))
		}
	}
	return dirs
}

func (p *permit) markerName() string { return markerPrefix + p.id + markerSuffix }

func (p *permit) expired(now time.Time) bool { return !p.until.IsZero() && !now.Before(p.until) }

// problem says why the permit is not valid, or returns "".
func (p *permit) problem(now time.Time) string {
	for _, dir := range p.dirs {
		if marker := p.findMarker(dir); marker != "" {
			return "this node has had a cluster, as " + marker + " records"
		}
	}
	canMark := slices.ContainsFunc(p.dirs, func(dir string) bool { return checkWritable(dir, true) == nil })
	switch {
	case p.expired(now):
		return "new-cluster expired at " + p.until.Format(time.RFC3339)
	case p.needsMarker && !canMark:
		return "new-cluster is " + once + ", but its use cannot be recorded beside the config file"
	}
	return ""
}

// findMarker returns the path of a marker that ends the permit, or "". A permit without
// an ID of its own says that the node has never had a cluster, so any marker ends it.
func (p *permit) findMarker(dir string) string {
	if own := filepath.Join(dir, p.markerName()); exists(own) {
		return own
	}
	if p.id != once {
		return ""
	}
	entries, _ := os.ReadDir(dir) // a directory that cannot be listed may still have shown the own marker
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), markerPrefix) && strings.HasSuffix(entry.Name(), markerSuffix) {
			return filepath.Join(dir, entry.Name())
		}
	}
	return ""
}

// use writes a marker into each directory that allows it. It fails if none does.
func (p *permit) use(clusterID string) error {
	text := "This node has been a member of cluster " + clusterID + ". Keep this file: without it, " +
		"nodes that have lost their data may grant locks that are still held.\n"
	var errs []error
	for _, dir := range p.dirs {
		if err := writeRecord(filepath.Join(dir, p.markerName()), text); err != nil {
			errs = append(errs, err)
			continue
		}
		syncDir(dir)
	}
	if len(errs) < len(p.dirs) {
		return nil
	}
	return cmp.Or(errors.Join(errs...), errors.New("there is neither a config file nor a home directory"))
}

// syncDir makes a new file's name durable, on the systems that can sync a directory.
func syncDir(dir string) {
	if f, err := os.Open(dir); err == nil {
		_ = f.Sync()
		f.Close()
	}
}

// usePermit runs before the node takes part in a cluster.
func (d *daemon) usePermit(clusterID string) error {
	p := d.permit
	if p == nil {
		return nil
	}
	err := p.use(clusterID)
	switch {
	case err == nil || d.whyPaused != "": // the permit is void in any case
	case p.needsMarker:
		return fmt.Errorf("cannot record the use of new-cluster: %w", err)
	default:
		d.api.Logger.Warn("cannot record that this node has a cluster, so grants would not pause if all nodes lost their data now; "+
			"set pause-if-empty, and remove new-cluster or let it expire", "error", err)
	}
	return nil
}

// notePause logs why grants may pause. It runs before the node starts.
func (d *daemon) notePause() {
	if d.raft.PauseIfEmpty && !holdsNode(d.raft.Dir) {
		d.api.Logger.Warn("if no other node has data either, grants pause for max-ttl; "+endPauseAdvice, "reason", d.whyPaused)
	}
}
