// Package clusterdir creates and maintains the files of a secure cluster:
//
//	cluster.json   the nodes and their addresses
//	ca.crt         the CAs that clients trust
//	ca/            the CA that signs, with its key
//	clients/       a token file for each client
//	NODE/          all that one node needs, and no other secret
//	replaced/      earlier versions of changed files
//
// Each operation changes all of its files or none. None contacts a node.
package clusterdir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Names in the cluster's directory, and in that of a node.
const (
	manifestFile = "cluster.json"
	bundleFile   = "ca.crt"
	caDir        = "ca"
	tokenDir     = "clients"
	backupDir    = "replaced"

	configFile  = "dlm.yaml"
	clientsFile = "clients.yaml"
)

// ErrInvalid matches errors in a request, as opposed to failures to read or write.
var ErrInvalid = errors.New("invalid request")

type invalidError struct{ error }

func (invalidError) Is(target error) bool { return target == ErrInvalid }

func invalidf(format string, args ...any) error { return invalidError{fmt.Errorf(format, args...)} }

// Dir is the path of a cluster's directory.
type Dir string

func (d Dir) path(names ...string) string { return filepath.Join(string(d), filepath.Join(names...)) }

// ConfigFile returns the path of a node's settings.
func (d Dir) ConfigFile(node string) string { return d.path(node, configFile) }

// TokenFile returns the path of a client's token.
func (d Dir) TokenFile(client string) string { return d.path(tokenName(client)) }

// CAFile returns the path of the CAs that clients trust.
func (d Dir) CAFile() string { return d.path(bundleFile) }

// Cluster describes the nodes.
type Cluster struct {
	Nodes []Node `json:"nodes"`
	// ServerNames are in every server certificate, besides the node's host.
	ServerNames []string `json:"server_names,omitempty"`
}

// Result describes a completed operation.
type Result struct {
	Cluster
	// Changed lists the files that were written or removed, relative to the directory.
	Changed []string
	// Backup is the directory with their previous versions, or "" if they had none.
	Backup string
	// Warnings are for the operator.
	Warnings []string
	// Expiry and CAExpiry are those of new node certificates and of a new CA, or zero.
	Expiry, CAExpiry time.Time
}

// URL returns a client's store URL. It works from any directory if d is absolute.
func (d Dir) URL(c Cluster, client string) string {
	var addrs []string
	for _, n := range c.Nodes {
		addrs = append(addrs, n.Addr())
	}
	escape := func(path string) string { return strings.ReplaceAll(url.QueryEscape(path), "%2F", "/") }
	return fmt.Sprintf("dlms://%s?ca=%s&token_file=%s", strings.Join(addrs, ","), escape(d.CAFile()), escape(d.TokenFile(client)))
}

// edit is an operation in progress. Its changes stay in memory until it succeeds.
type edit struct {
	Cluster
	dir      Dir
	changes  []change
	warnings []string

	expiry, caExpiry time.Time
}

// update runs an operation on an existing cluster.
func (d Dir) update(operation func(*edit) error) (Result, error) {
	return d.transact(func(e *edit) error {
		data, err := os.ReadFile(d.path(manifestFile))
		if errors.Is(err, fs.ErrNotExist) {
			return d.errNoCluster()
		}
		if err != nil {
			return err
		}
		if err = json.Unmarshal(data, &e.Cluster); err == nil {
			err = e.check()
		}
		if err != nil {
			return invalidf("%s: %w", d.path(manifestFile), err)
		}
		return operation(e)
	})
}

func (d Dir) errNoCluster() error {
	return invalidf("%s has no %s; name the directory that dlm cluster init wrote", d, manifestFile)
}

func (d Dir) transact(operation func(*edit) error) (Result, error) {
	if info, err := os.Stat(string(d)); errors.Is(err, fs.ErrNotExist) || err == nil && !info.IsDir() {
		return Result{}, d.errNoCluster()
	}
	unlock, err := lock(string(d))
	if err != nil {
		return Result{}, err
	}
	defer unlock()
	e := &edit{dir: d}
	if finished, err := d.finishJournal(); err != nil {
		return Result{}, fmt.Errorf("cannot finish an interrupted command: %w", err)
	} else if finished {
		e.warnings = append(e.warnings, "finished an earlier command that was interrupted; copy the files of all nodes")
	}
	if err := operation(e); err != nil {
		return Result{}, err
	}
	result := Result{Cluster: e.Cluster, Warnings: slices.Compact(e.warnings), Expiry: e.expiry, CAExpiry: e.caExpiry}
	for _, c := range e.changes {
		result.Changed = append(result.Changed, c.name)
	}
	result.Backup, err = d.commit(e.changes, os.Rename)
	return result, err
}

// read returns a file that the operation needs.
func (e *edit) read(names ...string) ([]byte, error) {
	data, err := os.ReadFile(e.dir.path(names...))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, invalidf("%s is missing; copy it back", e.dir.path(names...))
	}
	return data, err
}

// create adds a file that must not exist.
func (e *edit) create(name string, data []byte) {
	e.changes = append(e.changes, change{name: name, data: data, mustBeNew: true})
}

// replace writes a file, and keeps its previous version.
func (e *edit) replace(name string, data []byte) {
	e.changes = append(e.changes, change{name: name, data: data})
}

// remove deletes a file, and keeps its previous version.
func (e *edit) remove(name string) { e.replace(name, nil) }

// writer is [edit.create] or [edit.replace].
type writer func(name string, data []byte)

func (e *edit) writeManifest(write writer) error {
	data, err := json.MarshalIndent(e.Cluster, "", "  ")
	write(manifestFile, append(data, '\n'))
	return err
}
