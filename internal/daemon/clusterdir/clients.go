package clusterdir

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/go-dlm/dlm/internal/daemon/access"
)

// Client is a new entry of the clients file. Empty lists mean the server's defaults.
type Client struct {
	Name                  string
	Prefixes, Permissions []string
}

func tokenName(client string) string { return filepath.Join(tokenDir, client+".token") }

// AddClient writes a token, and adds its hash to the clients file of each node.
func (d Dir) AddClient(c Client) (Result, error) {
	return d.update(func(e *edit) error {
		if err := access.CheckEntry(c.Name, c.Prefixes, c.Permissions); err != nil {
			return invalidError{err}
		}
		for _, prefix := range c.Prefixes {
			if strings.Contains(prefix, ",") {
				e.warnings = append(e.warnings, fmt.Sprintf("%q is one prefix, with a comma in it; for several, repeat --prefix", prefix))
			}
		}
		added := entry{c.Name, e.newClient(c)}
		for _, n := range e.Nodes {
			if found, err := e.hasClient(n, c.Name); err != nil {
				return err
			} else if found {
				return invalidf("%s already has the client %q", d.path(n.Name, clientsFile), c.Name)
			}
			if err := e.editClients(n, added); err != nil {
				return err
			}
		}
		return nil
	})
}

// RemoveClient takes a client out of the clients file of each node, and moves its
// token to the backup.
func (d Dir) RemoveClient(name string) (Result, error) {
	return d.update(func(e *edit) error {
		for _, n := range e.Nodes {
			found, err := e.hasClient(n, name)
			if found {
				err = e.editClients(n, entry{key: name})
			}
			if err != nil {
				return err
			}
		}
		if len(e.changes) == 0 {
			return invalidf("no node has the client %q", name)
		}
		if _, err := os.Stat(d.TokenFile(name)); err == nil {
			e.remove(tokenName(name))
		}
		return nil
	})
}

// newClient creates a token, and returns the client's entry.
func (e *edit) newClient(c Client) string {
	secret := make([]byte, 32)
	rand.Read(secret)
	token := hex.EncodeToString(secret)
	e.create(tokenName(c.Name), []byte(token+"\n"))
	settings := entries{scalarEntry("token-sha256", access.HashToken(token))}
	if len(c.Permissions) > 0 {
		settings = append(settings, listEntry("permissions", c.Permissions))
	}
	if len(c.Prefixes) > 0 {
		settings = append(settings, listEntry("prefixes", c.Prefixes))
	}
	return scalar(c.Name) + ":\n" + indent(settings.text(), "  ")
}

// hasClient fails if the file is invalid or not in use: the node would ignore any change to it.
func (e *edit) hasClient(n Node, name string) (bool, error) {
	if err := e.checkUses(n, fileSetting{clientsSetting, clientsFile}); err != nil {
		return false, err
	}
	data, err := e.read(n.Name, clientsFile)
	if err != nil {
		return false, err
	}
	if err := access.CheckFile(data); err != nil {
		return false, invalidf("%s: %w", e.dir.path(n.Name, clientsFile), err)
	}
	return hasKey(data, name), nil
}

func (e *edit) editClients(n Node, change entry) error {
	name := filepath.Join(n.Name, clientsFile)
	data, err := e.edited(name, entries{change})
	if err != nil {
		return err
	}
	if err := access.CheckFile(data); err != nil {
		return invalidf("%s would become invalid: %w", e.dir.path(name), err)
	}
	e.replace(name, data)
	return nil
}
