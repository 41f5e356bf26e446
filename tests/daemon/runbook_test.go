package daemon_test

import (
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// hold takes a lock. The returned function checks that the cluster has kept it.
func (s *site) hold() (check func()) {
	handle := s.sh("dlm acquire --ttl 1h held").wait(0)
	return func() {
		s.t.Helper()
		s.sh("dlm run -n held -- true").wait(75)
		s.sh("dlm release '" + handle + "'").wait(0)
	}
}

func (s *site) token() int64 {
	token, err := strconv.ParseInt(s.sh("dlm run token -- printenv DLM_TOKEN").wait(0), 10, 64)
	must(s.t, err)
	return token
}

// voters returns the IDs of the members by name, and checks that three vote and respond.
func (s *site) voters() map[string]string {
	s.t.Helper()
	var status struct {
		Members []struct {
			ID, Name, Role string
			Reachable      bool
		}
	}
	text := s.sh("dlm cluster status --json").wait(0)
	must(s.t, json.Unmarshal([]byte(text), &status))
	ids := map[string]string{}
	for _, m := range status.Members {
		if m.Reachable && m.Role != "non-voter" {
			ids[m.Name] = m.ID
		}
	}
	if len(ids) != 3 || len(status.Members) != 3 {
		s.t.Fatalf("want three reachable voters: %s", text)
	}
	return ids
}

func TestRunbookNodeLost(t *testing.T) {
	t.Parallel()
	s := newSite(t, "node-lost.md")
	stillHeld, first := s.hold(), s.voters()

	s.crash("10.0.0.2")
	s.sh("ssh 10.0.0.2 'rm -r /var/lib/dlm/raft/log'").wait(0)
	s.next().wait(0)
	second := s.voters()

	s.crash("10.0.0.2")
	s.next().wait(0)
	s.next().wait(0)
	if third := s.voters(); first["n2"] == second["n2"] || second["n2"] == third["n2"] || first["n1"] != third["n1"] {
		t.Errorf("only n2 must get a new ID each time: %v, %v, %v", first, second, third)
	}
	s.crash("10.0.0.1")
	s.token() // the new node votes
	stillHeld()
}

func TestRunbookMajorityLost(t *testing.T) {
	t.Parallel()
	for _, survivor := range []string{"runs", "is stopped"} {
		t.Run("the survivor "+survivor, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, "majority-lost.md")
			last := s.token()
			s.crash("10.0.0.1", "10.0.0.2")
			s.sh("for i in 1 2; do ssh 10.0.0.$i 'rm -r /var/lib/dlm/raft'; done").wait(0)
			if survivor == "runs" {
				s.next().wait(0, "possibly stale")
				s.unread = s.unread[1:]
			} else {
				s.crash("10.0.0.3")
				s.unread = s.unread[1:]
				s.next().wait(0, "possibly stale")
			}
			s.next().wait(0)
			s.next().wait(0, "grants are paused for 2")
			s.sh("dlm run -n token -- true").wait(69, "paused")
			s.next().wait(0, "shortened the pause")
			s.next().wait(0, "locked", "saved")
			s.sh("ssh 10.0.0.1 'systemctl restart dlm'").wait(0)
			if token := s.token(); token <= last {
				t.Errorf("token %d follows %d", token, last)
			}
		})
	}
}

func TestRunbookAddressesChanged(t *testing.T) {
	t.Parallel()
	s := newSite(t, "addresses-changed.md")
	stillHeld, before := s.hold(), s.voters()
	for _, i := range []string{"1", "2", "3"} {
		s.crash("10.0.0." + i)
		must(t, os.Rename(filepath.Join(s.machines, "10.0.0."+i), filepath.Join(s.machines, "10.0.1."+i)))
	}
	s.next().wait(0)
	s.next().wait(0, "locked")
	s.awaitReady("10.0.1.1 10.0.1.2 10.0.1.3")
	if after := s.voters(); !maps.Equal(before, after) {
		t.Errorf("the members were %v, and are %v", before, after)
	}
	stillHeld()
}

func TestRunbookCertificatesExpired(t *testing.T) {
	t.Parallel()
	s := newSite(t, "certificates-expired.md")
	stillHeld := s.hold()

	// Two nodes are down, and cannot start with their certificates.
	s.crash("10.0.0.1", "10.0.0.2")
	s.sh("dlm cluster renew locks n1 n2 --valid-for 1s; for i in 1 2; do scp locks/n$i/* 10.0.0.$i:/etc/dlm/; done").wait(0)
	for _, machine := range []string{"10.0.0.1", "10.0.0.2"} {
		root := filepath.Join(s.machines, machine)
		servers.Until(t, "the certificate expires", func() bool {
			check := s.serve(root, "--check")
			<-check.exited
			return !check.cmd.ProcessState.Success()
		})
		s.serve(root).wait(78, "expired")
	}
	s.next().wait(0, "locked")

	oldCA := s.sh("cp locks/ca.crt old-ca.crt; cat old-ca.crt").wait(0)
	for range 3 {
		s.next().wait(0)
		s.token()
	}
	if s.sh("cat $MACHINES/10.0.0.1/etc/dlm/ca.crt").wait(0) == oldCA {
		t.Error("the CA is unchanged")
	}
	s.sh("curl -fsS --cacert old-ca.crt https://10.0.0.1:7420/readyz").wait(60)
	stillHeld()
}

// tests/compat takes the same steps with the binaries of two releases.
func TestRunbookUpgrade(t *testing.T) {
	t.Parallel()
	s := newSite(t, "upgrade.md")
	stillHeld, before := s.hold(), maps.Clone(s.nodes)
	s.sh("touch dlm.deb").wait(0)
	s.next().wait(0, "saved")
	s.next().wait(0)
	for machine, old := range before {
		if s.nodes[machine] == old {
			t.Errorf("%s was not restarted", machine)
		}
	}
	s.voters()
	stillHeld()
}
