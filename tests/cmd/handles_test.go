package cmd_test

import (
	"encoding/base64"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// testRenewedHandles runs dlm acquire --renew on all stores at once. It is one parallel test
// because those wait for a processor.
func testRenewedHandles(t *testing.T, urls map[string]string) {
	t.Parallel()
	urls = maps.Clone(urls)
	urls["raft"] = "dlm://" + servers.StartDLMCluster(t, 1, servers.DLMConfig{Program: binary})[0].Addr()
	var stores sync.WaitGroup
	for name, url := range urls {
		s := store{url: rig.PatientURL(url)}
		stores.Go(func() { t.Run(name, func(t *testing.T) { testRenewedHandle(t, s) }) })
	}
	stores.Wait()
}

// renew takes a lock that ends with the test process at the latest.
func (s store) renew(t *testing.T, args ...string) string {
	t.Helper()
	return s.run(t, 0, append([]string{"acquire", "--renew", "--pid", strconv.Itoa(os.Getpid())}, args...)...)
}

// The locks have the default TTL of 30s.
func testRenewedHandle(t *testing.T, s store) {
	long := s.renew(t, "renewed")
	items := s.renew(t, "--any", "b,a", "--count", "2", "renewed-pool")
	expiry := time.Now().Add(30 * time.Second)
	step := s.start(t, append([]string{"check", items}, untilEOF...)...)
	s.heldWith(t, "renewed-pool/b", step.line())

	forced := s.renew(t, "renewed-forced")
	s.run(t, 0, "release", "--force", "renewed-forced")
	s.fails(t, 79, "is not held", "check", forced)

	remote := s.renew(t, "--any", "a,b", "--count", "2", "renewed-remote")
	elsewhere := onAnotherHost(t, remote)
	s.run(t, 0, "check", elsewhere)
	s.run(t, 0, "release", elsewhere)
	s.fails(t, 79, "is not held", "check", remote)
	s.run(t, 0, "run", "-w", "10", "--any", "a,b", "--count", "2", "renewed-remote", "true")
	s.fails(t, 79, "is not held", "check", elsewhere)

	owner, _ := s.hold(t, "renewed-owner")
	s.renew(t, "--pid", strconv.Itoa(owner.Process.Pid), "renewed-owned")
	next := s.queue(t, "renewed-owned")
	owner.let()
	next.line()
	next.let()

	s.renew(t, "--max-hold", "1", "renewed-limited")
	s.run(t, 0, "run", "-w", "50", "renewed-limited", "true")

	time.Sleep(time.Until(expiry) + time.Second)
	s.run(t, 75, "acquire", "--renew", "-n", "renewed")
	s.run(t, 0, "check", long)
	s.run(t, 0, "release", long)
	s.run(t, 0, "run", "-n", "renewed", "true")
	s.fails(t, 79, "is not held", "release", long)
	step.let()
	if out := s.run(t, 0, "check", items); out != "b,a\n" {
		t.Errorf("check prints %q", out)
	}
	s.run(t, 0, "release", items)
	s.run(t, 0, "run", "-n", "--any", "a,b", "--count", "2", "renewed-pool", "true")
}

// onAnotherHost returns the handle with a socket that does not exist.
func onAnotherHost(t *testing.T, handle string) string {
	t.Helper()
	version, encoded, _ := strings.Cut(strings.TrimSpace(handle), ".")
	data, err := base64.RawURLEncoding.DecodeString(encoded)
	var fields struct{ S string }
	if err != nil || json.Unmarshal(data, &fields) != nil || fields.S == "" {
		t.Fatalf("the handle %q has no socket", handle)
	}
	moved := strings.Replace(string(data), fields.S, filepath.Join(filepath.Dir(fields.S), "absent"), 1)
	return version + "." + base64.RawURLEncoding.EncodeToString([]byte(moved))
}
