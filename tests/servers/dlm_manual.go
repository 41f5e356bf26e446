package servers

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// NewDLM returns a node that has a client port, a directory and a [Disk], but does not run.
func NewDLM(tb TB) *DLM {
	tb.Helper()
	d := new(DLM)
	if err := d.allocate(tb, memberSpec{what: "dlm"}); err != nil {
		tb.Fatalf("servers: preparing dlm: %v", err)
	}
	d.ready, d.disk = d.checkReady, new(Disk)
	return d
}

// FreeAddr returns a loopback address that no other test server will use.
func FreeAddr(tb TB) string { return address(PortRange(tb, 1)) }

// StartWith is [DLM.Start] with a program and further arguments of "dlm serve".
// They stay in effect for later starts.
func (d *DLM) StartWith(program string, args ...string) {
	d.tb.Helper()
	args = append([]string{"serve", "--listen", d.Addr(), "--data-dir", d.DataDir()}, args...)
	d.bin, d.argv = program, func() []string { return args }
	d.Start()
}

// Running reports whether the node has a process that is neither dead nor paused.
func (d *DLM) Running() bool { return d.current() != nil && d.running() }

// Ready returns nil if the node reports that it is ready.
func (d *DLM) Ready() error { return d.probe(context.Background()) }

// Log returns the output of all of the node's processes.
func (d *DLM) Log() string {
	data, _ := os.ReadFile(filepath.Join(d.dir, logName)) // missing before the first start
	return string(data)
}

// DLMStatus is one node's view of its cluster.
type DLMStatus struct {
	ClusterID, NodeID, LeaderID string
	GrantsPaused                string // in seconds, as in "1.5s"
	Members                     []DLMMember
}

// DLMMember is an entry of a node's membership.
type DLMMember struct {
	Name, Address string
	Voter         bool
}

// Has reports whether a member has this name.
func (s DLMStatus) Has(name string) bool {
	return slices.ContainsFunc(s.Members, func(m DLMMember) bool { return m.Name == name })
}

// Leads reports whether the node considers itself the leader.
func (s DLMStatus) Leads() bool { return s.LeaderID != "" && s.LeaderID == s.NodeID }

// Status returns the node's view, or the zero value if it does not respond.
func (d *DLM) Status() (status DLMStatus) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*askPatience) // the node polls the members
	defer cancel()
	body, err := d.call(ctx, "ClusterService/Status", "{}")
	if err != nil || json.Unmarshal(body, &status) != nil {
		return DLMStatus{}
	}
	return status
}

func (d *DLM) call(ctx context.Context, method, body string) ([]byte, error) {
	header := http.Header{"Content-Type": {"application/json"}, "Accept-Encoding": {"identity"}}
	return d.request(ctx, http.MethodPost, "/dlm.v1."+method, header, strings.NewReader(body))
}

// FillLog renews locks that do not exist until the node has written a new snapshot.
// Each entry has up to 256 renewals of about 750 bytes.
func (d *DLM) FillLog(renewals int) {
	d.tb.Helper()
	snapshots := func() []string {
		dirs, _ := filepath.Glob(filepath.Join(d.DataDir(), "snapshots", "*[0-9]")) // unfinished ones end in .tmp
		return dirs
	}
	step := fmt.Sprintf(`{"extend": {"key": %q, "owner": %q, "token": 1, "ttl": "1s"}}`, strings.Repeat("k", 500), strings.Repeat("o", 250))
	body, before := `{"steps": [`+strings.Repeat(step+",", renewals-1)+step+"]}", snapshots()
	err := poll(5*changePatience, func(ctx context.Context) (err error) {
		for err == nil && slices.Equal(snapshots(), before) {
			_, err = d.call(ctx, "DriverService/Batch", body)
		}
		return err
	})
	if err != nil {
		d.tb.Fatalf("servers: filling the log of dlm on %s: %v", d.Addr(), err)
	}
}
