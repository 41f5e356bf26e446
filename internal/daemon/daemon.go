// Package daemon is `dlm serve`: it reads the settings, opens a Raft node or an
// external store, and runs the API server over it.
package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/go-dlm/dlm/backends/raftlock"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/internal/daemon/tracker"
)

const openTimeout = 30 * time.Second

// daemon is one run.
type daemon struct {
	*Config
	api      server.Config
	node     *raftlock.Node // nil over an external store
	recorder *journal       // nil if the journal is off
}

// Run serves until the context ends or the node fails, and then drains. The
// configuration must be loaded. Each value from reload rereads the credentials.
// logs must be safe for concurrent use.
func Run(ctx context.Context, cfg *Config, logs io.Writer, reload <-chan os.Signal) (err error) {
	d := &daemon{Config: cfg}
	if d.api, err = cfg.serverConfig(logs); err != nil {
		return err
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", cfg.listen)
	if err != nil {
		return err
	}
	defer listener.Close()
	d.noteLocation()
	if d.noJournal != nil {
		d.api.Logger.Warn("no history is kept; set journal to a URL, or to off", "error", d.noJournal)
	}
	ends := newEndReporter(d.api.Registry)
	logging, stopLogging := context.WithCancel(context.WithoutCancel(ctx))
	defer stopLogging()
	go ends.run(logging, d.api.Logger) // not awaited: a write may hang
	defer d.closeJournal()
	if err := d.openStore(ctx, ends); err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, d.closeStore()) }()
	if d.node != nil && d.recorder != nil {
		syncing, stopSyncing := context.WithCancel(ctx)
		defer stopSyncing()
		go d.recorder.keepSynced(syncing, d.node)
	}
	srv, err := server.New(d.api)
	if err != nil {
		return err
	}
	return d.serve(ctx, srv, listener, reload)
}

func (d *daemon) serve(ctx context.Context, srv *server.Server, listener net.Listener, reload <-chan os.Signal) error {
	defer d.drain(srv)
	if !d.noUI {
		d.mountDashboard(srv, listener.Addr())
	}

	stopped := make(chan error, 1)
	go func() { stopped <- srv.Serve(listener) }()
	d.api.Logger.Info("serving", "addr", listener.Addr().String(), "store", d.describeStore(),
		"tls", d.tls != nil, "authentication", d.auth.Enabled())
	if d.confined {
		d.api.Logger.Warn("listening only on loopback; for other hosts, set clients-file, tls-cert and tls-key, or insecure-listen")
	}
	defer d.reportToSystemd(ctx, srv.Probe)()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go d.watchCredentials(ctx, d.api.Logger, reload) // not awaited: a read may hang
	return d.wait(ctx, stopped)
}

func (c *Config) serverConfig(logs io.Writer) (api server.Config, err error) {
	api = server.Config{Auth: c.auth, AllowedHosts: c.allowedHosts, Limits: c.limits, Registry: prometheus.NewRegistry()}
	api.Registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	c.credentials.registerMetrics(api.Registry)
	if c.tls != nil {
		api.TLS = c.tls.serverConfig()
	}
	if c.insecureListen && len(c.allowedHosts) == 0 {
		api.AllowedHosts = []string{"*"}
	}
	api.Logger, api.Audit, err = c.loggers(logs)
	return api, err
}

func (d *daemon) describeStore() string {
	if d.store != nil {
		return d.store.String()
	}
	return "raft in " + d.raft.Dir
}

func (d *daemon) openStore(ctx context.Context, ends *endReporter) (err error) {
	if d.store != nil {
		d.api.Findings = d.findings
		ctx, cancel := context.WithTimeout(ctx, openTimeout)
		defer cancel()
		if d.api.Backend, err = d.store.Open(ctx); err != nil {
			return fmt.Errorf("cannot open %v: %w", d.store, err)
		}
		if d.journal != nil {
			d.api.History = d.openJournal("")
		}
		d.api.Backend = tracker.Wrap(d.api.Backend, storeSink{d.recorder, ends})
		return nil
	}
	d.raft.Logger, d.raft.Findings, d.raft.OnHoldEnd = d.api.Logger, d.findings, ends.report
	d.raft.OnCluster = d.usePermit
	d.notePause()
	if d.journal != nil {
		d.raft.Journal = d.raftJournal
	}
	if d.node, err = raftlock.Start(d.raft); err != nil {
		return nameSetting(err)
	}
	if d.api.Backend, err = raftlock.New(d.node, &raftlock.Options{LivenessWindow: d.livenessWindow}); err != nil {
		return errors.Join(err, d.node.Close())
	}
	d.api.Cluster = clusterService{d.node}
	if d.recorder != nil {
		d.api.History = raftReader{d.node, d.recorder, time.Now()}
	}
	registerRaftMetrics(d.api.Registry, d.node)
	return nil
}

func (d *daemon) closeStore() error {
	err := d.api.Backend.Close()
	if d.node != nil {
		err = errors.Join(err, d.node.Close())
	}
	return err
}

func (d *daemon) wait(ctx context.Context, stopped <-chan error) error {
	var nodeDone <-chan struct{}
	if d.node != nil {
		nodeDone = d.node.Done()
	}
	select {
	case <-ctx.Done():
		return nil
	case <-nodeDone:
		return nameSetting(d.node.Err())
	case err := <-stopped:
		return err
	}
}

func (d *daemon) drain(srv *server.Server) {
	d.api.Logger.Info("draining")
	ctx, cancel := context.WithTimeout(context.Background(), d.drainLimit)
	defer cancel()
	if err := srv.Shutdown(ctx); err != nil {
		d.api.Logger.Warn("closed connections that were still in use after drain-timeout", "error", err)
	}
}
