package clusterdir

import (
	"cmp"
	"path/filepath"

	"github.com/go-dlm/dlm/internal/daemon/yamlflags"
)

const clientsSetting = "clients-file"

// fileSetting is a setting of a node, and the file in its directory that it must name.
type fileSetting struct{ name, file string }

var (
	serverSettings = []fileSetting{{"tls-cert", "server.crt"}, {"tls-key", "server.key"}}
	tlsSettings    = append([]fileSetting{{"peer-cert", "peer.crt"}, {"peer-key", "peer.key"}, {"peer-ca", bundleFile}}, serverSettings...)
)

// checkUses fails if a node's settings name other files than those that an operation
// writes. The operation would then succeed without an effect on the node.
func (e *edit) checkUses(n Node, settings ...fileSetting) error {
	data, err := e.read(n.Name, configFile)
	if err != nil {
		return err
	}
	config := e.dir.ConfigFile(n.Name)
	root, err := yamlflags.Parse(data)
	if err != nil {
		return invalidf("%s: %w", config, err)
	}
	for _, s := range settings {
		var value string
		if i := keyIndex(root, s.name); i+1 < len(root.Content) {
			value = cmp.Or(root.Content[i+1].Alias, root.Content[i+1]).Value
		}
		if value == "" && s.name != clientsSetting { // the node does without, or has a flag for it
			continue
		}
		path, written := filepath.Clean(value), e.dir.path(n.Name, s.file)
		if !filepath.IsAbs(path) {
			path = e.dir.path(n.Name, path)
		}
		if path != written && !linksTo(path, written) {
			return invalidf("%s: %s does not name %s, so the node would not see the change; nothing was changed. "+
				"Write \"%[2]s: %[4]s\", or change the node's own file by hand", config, s.name, written, s.file)
		}
	}
	return nil
}

// linksTo ignores hard links, which a replacement of the file breaks.
func linksTo(a, b string) bool {
	a, errA := filepath.EvalSymlinks(a)
	b, errB := filepath.EvalSymlinks(b)
	return errA == nil && errB == nil && a == b
}
