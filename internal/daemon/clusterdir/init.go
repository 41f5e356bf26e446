package clusterdir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/go-dlm/dlm/internal/certs"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

// Admin is the client that [Dir.Init] creates. It has all permissions.
const Admin = "admin"

// Lifetimes are those of new certificates. Zero means the default.
type Lifetimes struct{ Node, CA time.Duration }

// The default lifetimes.
const (
	DefaultNodeLifetime = 365 * 24 * time.Hour
	DefaultCALifetime   = 10 * DefaultNodeLifetime
)

func (l Lifetimes) node() time.Duration { return cmp.Or(l.Node, DefaultNodeLifetime) }

func (l Lifetimes) ca() time.Duration { return cmp.Or(l.CA, DefaultCALifetime) }

// NewClusterWindow is the time after [Dir.Init] in which the nodes can create their
// cluster without a pause. It is short because a copy of the files that has never been
// used, or that a node cannot mark as used, stays valid until then.
const NewClusterWindow = time.Hour

const configTemplate = `# Settings of one node. The keys are the flags of dlm serve: see dlm serve --help.

# Relative paths in this file start at its directory, so the directory can be copied.
config-relative-paths: true

# Under systemd or in /etc/dlm, data-dir starts at /var/lib/dlm instead.
%s
peer-cert: peer.crt
peer-key: peer.key
peer-ca: ca.crt
tls-cert: server.crt
tls-key: server.key
clients-file: clients.yaml

# If all nodes start on empty data directories, they may have lost locks that are still
# held, so grants pause for max-ttl. Only their first start before this time does not.
new-cluster: %s

# That pause lasts this long, as does the one after a restore. Give all nodes the same value.
# max-ttl: 24h
`

const clientsHeader = "# The clients of the cluster. A running node reloads this file. Keep it the same on all nodes.\n"

// Init writes the files of a new cluster. Each node has the form
// NAME=HOST[:PORT[:PEER-PORT]]. It fails if one of the files exists.
func (d Dir) Init(nodes, serverNames []string, lifetimes Lifetimes) (result Result, err error) {
	var cluster Cluster
	if cluster.Nodes, err = parseNodes(nodes); err != nil {
		return result, err
	}
	for _, name := range serverNames {
		cluster.ServerNames = append(cluster.ServerNames, normalizeHost(name))
	}
	cluster.assignPorts()
	if err := cluster.check(); err != nil {
		return result, err
	}
	if info, err := os.Stat(string(d)); d == "" || err == nil && !info.IsDir() {
		return result, invalidf("%q is not a directory", d)
	}
	var parents commit
	if err = parents.mkdirAll(d.path()); err == nil || errors.Is(err, fs.ErrExist) { // another command may have been first
		result, err = d.transact(func(e *edit) error {
			e.Cluster = cluster
			return e.init(lifetimes)
		})
	}
	if err != nil {
		parents.discard()
	}
	return result, err
}

func (e *edit) init(lifetimes Lifetimes) error {
	ca, err := newCA(lifetimes.ca())
	if err := cmp.Or(err, e.writeManifest(e.create)); err != nil {
		return err
	}
	ca.write(e.create, currentCA)
	e.caExpiry = ca.cert.NotAfter
	bundle := certs.Encode(ca.cert)
	e.create(bundleFile, bundle)
	clients := clientsHeader + e.newClient(Client{Name: Admin, Permissions: access.AllPermissions()})
	// The time also identifies these files, so it has more digits than a deadline needs.
	newUntil := time.Now().Add(NewClusterWindow).UTC().Format("2006-01-02T15:04:05.000000Z")
	for _, n := range e.Nodes {
		settings := e.identitySettings(n).text() + e.addressSettings(n).text() + e.peerSettings().text()
		config := fmt.Appendf(nil, configTemplate, settings, newUntil)
		if err := e.createNode(n, ca, lifetimes, config, bundle, []byte(clients)); err != nil {
			return err
		}
	}
	e.warnOfSize()
	return nil
}

func (e *edit) createNode(n Node, ca *keyPair, lifetimes Lifetimes, config, bundle, clients []byte) error {
	e.create(filepath.Join(n.Name, configFile), config)
	e.create(filepath.Join(n.Name, bundleFile), bundle)
	e.create(filepath.Join(n.Name, clientsFile), clients)
	return e.issueBoth(e.create, ca, n, lifetimes)
}

func (e *edit) warnOfSize() {
	if len(e.Nodes) < 3 {
		e.warnings = append(e.warnings, "with fewer than three nodes, one failure stops the cluster")
	}
}
