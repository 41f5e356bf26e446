package daemon

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/driver"
)

// checkPorts finds listeners that exclude each other.
func (c *Config) checkPorts() error {
	apiHost, apiPort, _ := net.SplitHostPort(c.listen)
	peerHost, peerPort, err := net.SplitHostPort(c.raft.Listen)
	if err != nil || strings.TrimLeft(apiPort, "0") == "" || strings.TrimLeft(apiPort, "0") != strings.TrimLeft(peerPort, "0") {
		return nil
	}
	if a, b := bindHost(apiHost), bindHost(peerHost); a == b || a == "" || b == "" {
		return fmt.Errorf("listen and peer-listen both use port %s", apiPort)
	}
	return nil
}

// bindHost returns one spelling of a host, and "" for all addresses.
func bindHost(host string) string {
	switch ip := net.ParseIP(host); {
	case ip.IsUnspecified():
		return ""
	case ip != nil:
		return ip.String()
	case host == "localhost":
		return "127.0.0.1"
	}
	return host
}

// checkWritable reports why a file or directory cannot be written or created, without
// trying. Missing parents are fine for a directory only.
func checkWritable(path string, wantDir bool) error {
	info, err := os.Stat(path)
	switch parent := filepath.Dir(path); {
	case err == nil && info.IsDir() && !wantDir:
		return fmt.Errorf("%s is a directory", path)
	case err == nil && !info.IsDir() && wantDir:
		return fmt.Errorf("%s is not a directory", path)
	case err == nil:
		return mayWrite(path)
	case !errors.Is(err, fs.ErrNotExist) || parent == path:
		return err
	case wantDir && isLink(path):
		return fmt.Errorf("%s is a link to a directory that does not exist", path)
	case !wantDir && !exists(parent):
		return fmt.Errorf("the directory %s does not exist", parent)
	default:
		return checkWritable(parent, true)
	}
}

func isLink(path string) bool {
	_, err := os.Readlink(path)
	return err == nil
}

// checkOutput fails for a path that the server cannot write. A missing permission is
// only a warning if the path cannot be seen or does not exist: a service manager may
// create it, or run the server as another user.
func (c *Config) checkOutput(setting, path string, wantDir bool) error {
	if path == "" {
		return nil
	}
	err := checkWritable(path, wantDir)
	if err == nil {
		return nil
	}
	err = fmt.Errorf("%s: %w", setting, err)
	if errors.Is(err, fs.ErrPermission) && !exists(path) {
		c.warnings = append(c.warnings, fmt.Sprintf("%v; the server would not start as this user", err))
		return nil
	}
	return err
}

// CheckData reports why a start would refuse the data directory, for --check. The
// settings must be loaded.
func (c *Config) CheckData() error {
	if c.store != nil {
		return nil
	}
	err := c.raft.CheckDir()
	if errors.Is(err, fs.ErrPermission) && !exists(c.raft.Dir) {
		return nil // checkOutput has warned
	}
	return nameSetting(err)
}

// Warnings lists what is valid but likely to fail, for --check. The settings must
// be loaded. It ignores ports that are in use, as they are while the server runs.
func (c *Config) Warnings() []string {
	warnings := slices.Concat(c.auth.Warnings(), c.warnings, c.settingWarnings(), c.journalWarnings())
	for _, f := range c.credentials.files {
		if err := f.Incomplete(); err != nil {
			warnings = append(warnings, fmt.Sprintf("%v; a running server would not reload it", err))
		}
	}
	for _, f := range c.credentials.expiries() {
		if f.Severity != driver.SeverityOK {
			warnings = append(warnings, f.Check+": "+f.Detail)
		}
	}
	for _, l := range [][2]string{{"listen", c.listen}, {"peer-listen", c.raft.Listen}} {
		host, _, _ := net.SplitHostPort(l[1])
		if ip := net.ParseIP(host); ip != nil && !isLocal(ip) {
			warnings = append(warnings, fmt.Sprintf("%s: %s is not an address of this machine, so the server would not start here", l[0], ip))
		}
	}
	return warnings
}

func isLocal(ip net.IP) bool {
	addrs, err := net.InterfaceAddrs()
	return err != nil || ip.IsUnspecified() || ip.IsLoopback() || slices.ContainsFunc(addrs, func(addr net.Addr) bool {
		network, ok := addr.(*net.IPNet)
		return ok && network.IP.Equal(ip)
	})
}
