package servers

import (
	"os"
	"path/filepath"
)

// Snapshot copies the server's data as a volume snapshot would, while the server is paused.
// restore kills the server, and starts it on the copy. It does not work for Consul, whose
// data are elsewhere.
func (d *daemon) Snapshot() (restore func()) {
	d.tb.Helper()
	data := filepath.Join(d.dir, "data")
	if d.what == "ZooKeeper" {
		data = filepath.Join(d.dir, zooKeeperData)
	}
	must := func(err error) {
		if err != nil {
			d.tb.Fatalf("servers: snapshot of %s: %v", d.what, err)
		}
	}
	d.Pause()
	defer d.Resume()
	must(runAs(d.who, d.dir, "/bin/cp", "-a", data, data+".snapshot"))
	return func() {
		d.tb.Helper()
		d.Kill()
		must(os.RemoveAll(data))
		must(os.Rename(data+".snapshot", data))
		d.Restart()
	}
}
