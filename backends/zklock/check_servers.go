package zklock

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/doctor"
)

const maxStatusBytes = 1 << 16

// servers checks each server's status, and that they form one ensemble.
func (c *checker) servers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	statuses, errs := make([]string, len(c.b.servers)), make([]error, len(c.b.servers))
	var wg sync.WaitGroup
	for i, server := range c.b.servers {
		wg.Go(func() {
			statuses[i], errs[i] = detached(ctx, c.b, func() (string, error) { return c.b.readStatus(server) })
		})
	}
	wg.Wait()
	modes := make(map[string]int)
	for i, server := range c.b.servers {
		c.Server = server
		c.status(statuses[i], errs[i])
		modes[statusField(statuses[i], "Mode")]++
	}
	c.Server = ""
	c.ensemble(modes)
}

func (c *checker) status(status string, err error) {
	switch mode := statusField(status, "Mode"); {
	case err != nil:
		c.Addf(checkServer, driver.SeverityWarning, "start the server or remove it from the server list", "no response: %v", err)
	case strings.Contains(status, "not in the whitelist"):
		c.Addf(checkServer, driver.SeverityUnknown, "", "version and role are unknown: srvr is not allowed (4lw.commands.whitelist)")
	case strings.Contains(status, "not currently serving"):
		c.Addf(checkServer, driver.SeverityWarning, "start the other servers of its ensemble", "not serving requests, probably because there is no quorum")
	case mode == "":
		c.Addf(checkServer, driver.SeverityUnknown, "", "the srvr response does not include the server's role")
	default:
		c.Addf(checkServer, driver.SeverityOK, "", "running as %s", mode)
		c.version(statusField(status, "Zookeeper version"))
	}
}

func (c *checker) version(version string) {
	var major, minor int
	switch _, err := fmt.Sscanf(version, "%d.%d.", &major, &minor); {
	case err != nil:
		c.Addf(checkVersion, driver.SeverityUnknown, "", "cannot parse version %q", version)
	case doctor.Older(version, "3.5"):
		c.Addf(checkVersion, driver.SeverityWarning, "install ZooKeeper 3.5 or later", "version %d.%d is not supported", major, minor)
	default:
		c.Addf(checkVersion, driver.SeverityOK, "", "version %d.%d", major, minor)
	}
}

// ensemble evaluates the number of servers in each mode.
func (c *checker) ensemble(modes map[string]int) {
	switch voters, standalone := modes["leader"]+modes["follower"], modes["standalone"]; {
	case standalone > 1:
		c.Addf(checkEnsemble, driver.SeverityCritical, listOne, "%d servers are standalone, so each can grant the same lock", standalone)
	case modes["leader"] > 1:
		c.Addf(checkEnsemble, driver.SeverityCritical, listOne, "several servers are leaders, so they belong to different ensembles")
	case standalone == 1 && voters > 0:
		c.Addf(checkEnsemble, driver.SeverityCritical, listOne, "one server is standalone and the others form an ensemble")
	case standalone == 1:
		c.Addf(checkEnsemble, driver.SeverityWarning, "run an ensemble of three servers and list them all",
			"the server is standalone: locks are unavailable while it is down")
	case voters == 0:
		c.Addf(checkEnsemble, driver.SeverityUnknown, "", "cannot determine whether the servers form one ensemble")
	case voters < 3:
		c.Addf(checkEnsemble, driver.SeverityWarning, "list all servers of the ensemble, at least three", "found only %d voting servers", voters)
	default:
		c.Addf(checkEnsemble, driver.SeverityOK, "", "found %d voting servers", voters)
	}
}

// readStatus sends the four-letter command srvr.
func (b *Backend) readStatus(server string) (string, error) {
	conn, err := b.connect("tcp", server, checkTimeout)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(checkTimeout)); err != nil {
		return "", err
	}
	if _, err := io.WriteString(conn, "srvr"); err != nil {
		return "", err
	}
	status, err := io.ReadAll(io.LimitReader(conn, maxStatusBytes))
	if len(status) > 0 && !errors.Is(err, net.ErrClosed) {
		err = nil // some servers reset the connection after the response
	}
	return string(status), err
}

// statusField returns the value of a "name: value" line, or "".
func statusField(status, name string) string {
	_, rest, _ := strings.Cut("\n"+status, "\n"+name+": ")
	value, _, _ := strings.Cut(rest, "\n")
	return strings.TrimSpace(value)
}
