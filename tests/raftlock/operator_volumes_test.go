package raftlock_test

import (
	"errors"
	"os"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/internal/verify/verifytest"
	"github.com/go-dlm/dlm/tests/servers"
)

// The actions of this file lose acknowledged grants, which no cluster can prevent. They
// check that the held key gets no second holder, and that tokens go on rising.

// restoreVolumes takes a snapshot of every member's disk, lets the cluster grant more
// locks, and puts the snapshots back.
func (o *operator) restoreVolumes() {
	o.repairAll()
	o.probes.stop() // the ledger expects its grants to last
	// The cluster will forget its latest locks, so their holders must go before that. Clients
	// take seconds to exit after a restart of all nodes, so a short run stops them now.
	stopLate := longtest.Pick(false, true)
	if !stopLate {
		o.stopClients()
	}
	members := o.members()
	snapshot := func(h *host) string { return h.DataDir() + ".snapshot" }
	o.whileStopped(members, func() {
		for _, h := range members {
			o.must(os.CopyFS(snapshot(h), os.DirFS(h.DataDir())))
		}
	})
	o.settle()

	if stopLate {
		o.stopClients()
	}
	o.whileStopped(members, func() {
		for _, h := range members {
			o.logf("put back the snapshot of %s", h.name)
			o.must(os.RemoveAll(h.DataDir()))
			o.must(os.Rename(snapshot(h), h.DataDir()))
		}
	})
	o.settle() // its probe gets the first token, and compares it with the forgotten ones
	o.startClients()
	o.probes.start(o.hosts)
}

// wipeAll starts all members on empty disks, with the setting of the shipped files.
func (o *operator) wipeAll() {
	o.repairAll()
	o.probes.stop()
	o.checkLedger()
	for _, h := range o.hosts {
		o.kill(h)
	}
	for _, h := range o.hosts {
		o.erase(h)
	}
	members := o.shuffled(o.members())
	for _, h := range members {
		h.role = joining
		o.launchWith(h, addrsOf(members), "--pause-if-empty")
	}
	o.awaitMembers(members)
	for _, h := range members {
		o.wantPause(h)
	}

	// Once the old holders have gone, the operator may end the pause.
	o.stopClients()
	resumed := func(s servers.DLMStatus) bool { return s.GrantsPaused == "0s" }
	o.administer(members[0], resumed, "shorten-pause", "0s")
	o.probes.ledger = new(verifytest.Ledger)
	o.probes.takeHeldKey(members)
	o.startClients()
	o.probes.start(o.hosts)
}

// wantPause requires a node to refuse the held key, because its grants are paused.
func (o *operator) wantPause(h *host) {
	b := connect(o.t, h.DLM)
	defer b.Close()
	o.until(h.name+" says that grants are paused", func() error {
		lease, err := b.Acquire(o.t.Context(), request(heldKey, time.Second))
		if err == nil {
			o.t.Fatalf("%s granted the held key again, with token %d", h.name, lease.Token)
		}
		if errors.Is(err, apiconv.ErrGrantsPaused) {
			return nil
		}
		return err
	})
}

// stopClients returns when all clients of the workload have exited.
func (o *operator) stopClients() {
	o.logf("stop the clients")
	errs := make([]error, verify.DefaultClients)
	var stops sync.WaitGroup
	for i := range errs {
		stops.Go(func() { errs[i] = o.workload.Terminate(i) })
	}
	stops.Wait()
	o.must(errors.Join(errs...))
}

func (o *operator) startClients() {
	o.logf("start the clients")
	for i := range verify.DefaultClients {
		o.must(o.workload.Restart(i))
	}
}
