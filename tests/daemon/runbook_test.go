package daemon_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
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

// n2 is rebuilt, and starts once with the packaged file.
func TestRunbookSplitCluster(t *testing.T) {
	t.Parallel()
	s := newSite(t, "split-cluster.md")
	stillHeld := s.hold()
	s.crash("10.0.0.2")
	root, addr := filepath.Join(s.machines, "10.0.0.2"), freeAddr(t)
	s.sh("ssh 10.0.0.2 'rm -r /var/lib/dlm/* /etc/dlm/*'").wait(0)
	settings := strings.NewReplacer("127.0.0.1:7420", addr, "/var/lib/dlm", root+"/var/lib/dlm").Replace(packaged(t, "dlm.yaml"))
	must(t, os.WriteFile(filepath.Join(root, "etc/dlm/dlm.yaml"), []byte(settings), 0o600))
	s.start("10.0.0.2")
	(&node{s.nodes["10.0.0.2"], addr}).ready()

	s.next().wait(0)
	s.nodes["10.0.0.2"].stderr.Await(t, "this node has data of its own.*This node has no leases")
	s.next().wait(69, "This node has no leases", "empty its data directory")
	s.next().wait(0)
	s.voters()
	s.crash("10.0.0.1")
	s.token() // the rebuilt node votes
	stillHeld()
}

// The pods are processes with the arguments of the StatefulSet.
func TestRunbookKubernetes(t *testing.T) {
	t.Parallel()
	work, blocks := t.TempDir(), shellBlocks(t, "kubernetes.md")
	apis, peers := []string{freeAddr(t), freeAddr(t), freeAddr(t)}, []string{freeAddr(t), freeAddr(t), freeAddr(t)}
	sh := func(commands string) *process {
		const kubectl = `kubectl() { if [[ $3 == create ]]; then cp -r "${7#--from-file=}" secret; fi; }`
		commands = strings.ReplaceAll(commands, "localhost:7420?", strings.Replace(apis[0], "127.0.0.1", "localhost", 1)+"?timeout=30s&")
		env := []string{"PATH=" + filepath.Dir(dlmPath) + ":" + os.Getenv("PATH"), "WORK=" + work}
		return spawn(t, env, "bash", "-ec", kubectl+"\ncd $WORK\n"+commands)
	}
	startPods := func() (pods []*process) {
		for i := range 3 {
			manifest := strings.NewReplacer(
				"$(POD_NAME).dlm:7421", peers[i], "$(POD_NAME)", fmt.Sprint("dlm-", i), "0.0.0.0:7421", peers[i], "=:7420", "="+apis[i],
				"dlm-0.dlm:7421", peers[0], "dlm-1.dlm:7421", peers[1], "dlm-2.dlm:7421", peers[2],
				"/etc/dlm", work+"/secret", "/var/lib/dlm", t.TempDir(),
			).Replace(packaged(t, "statefulset.yaml"))
			args := []string{"serve"}
			for _, match := range regexp.MustCompile(`(?m)^ +- (--\S+)`).FindAllStringSubmatch(manifest, -1) {
				args = append(args, match[1])
			}
			pods = append(pods, spawn(t, nil, dlmPath, args...))
		}
		for _, addr := range apis {
			servers.Until(t, "the pod is ready", func() bool { return getTLS(t, addr, "/readyz", readFile(t, work, "locks/ca.crt"), "") == "ok\n" })
		}
		return pods
	}

	sh(blocks[0]).wait(0)
	pods := startPods()
	sh(blocks[1]+"dlm acquire --ttl=10m held").wait(0, "shortened the pause", "locked")
	for _, pod := range pods {
		pod.signal(syscall.SIGKILL).wait(-1)
	}
	startPods() // on new volumes
	export, _, _ := strings.Cut(blocks[1], "\n")
	endPause(func(args ...string) *process {
		return sh(export + "\ndlm --connect-timeout=30s " + strings.Join(args, " "))
	})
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
