package daemon

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"

	"github.com/spf13/pflag"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/internal/dashboard"
)

// UI is `dlm ui`: the dashboard over any store, with the daemon's security
// settings and without its lock API.
type UI struct {
	// History is what the dashboard shows. It defaults to the backend, if that is a reader.
	History history.Reader
	// OnForce, if not nil, is called after a forced release from the dashboard.
	OnForce func(key string, removed []driver.HolderInfo, by string)

	cfg *Config
}

// NewUI defines the command's flags.
func NewUI(flags *pflag.FlagSet) UI {
	c := NewConfig()
	c.Flags = newFlagSet()
	c.Flags.StringVar(&c.listen, "listen", "127.0.0.1:7480", "`address` of the dashboard")
	c.Flags.BoolVar(&c.uiAllowForce, "allow-force", false, "allow forced releases from the dashboard")
	c.defineSecurityFlags(c.Flags)
	flags.AddFlagSet(c.Flags)
	return UI{cfg: c}
}

// Load validates the parsed flags and reads the files they name. The error has
// one line for each problem.
func (u UI) Load() error {
	return errors.Join(slices.Concat(u.cfg.checkRanges(), u.cfg.checkListen(), u.cfg.loadCredentials())...)
}

// Run is like [Run], over an open backend of the store. The caller closes the backend.
func (u UI) Run(ctx context.Context, store *dlmurl.Store, backend driver.Backend, logs io.Writer, reload <-chan os.Signal) (err error) {
	d := &daemon{Config: u.cfg}
	if d.api, err = d.serverConfig(logs); err != nil {
		return err
	}
	d.store, d.api.Backend = store, backend
	if d.api.History, d.api.OnForce = u.History, u.OnForce; u.History == nil {
		d.api.History, _ = driver.As[history.Reader](backend)
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", d.listen)
	if err != nil {
		return err
	}
	defer listener.Close()
	return d.serve(ctx, server.NewWithoutAPI(d.api), listener, reload)
}

func (d *daemon) mountDashboard(srv *server.Server, addr net.Addr) {
	cfg := dashboard.Config{Store: "raft", Cluster: d.clusterStatus}
	if d.store != nil {
		cfg.Store, cfg.Notes = d.store.String(), d.store.Notes
	}
	srv.MountDashboard(cfg, d.uiAllowForce)
	scheme := "http://"
	if d.tls != nil {
		scheme = "https://"
	}
	d.api.Logger.Info("dashboard", "url", scheme+addr.String()+dashboard.AssetsPath, "allow-force", d.uiAllowForce)
}

// remoteCluster is the backend of a dlm:// URL.
type remoteCluster interface {
	Cluster(context.Context, func(dlmv1connect.ClusterServiceClient) error) error
}

func (d *daemon) clusterStatus(ctx context.Context) (status *dlmv1.StatusResponse, err error) {
	if d.api.Cluster != nil {
		return d.api.Cluster.Status(ctx, &dlmv1.StatusRequest{})
	}
	remote, ok := driver.As[remoteCluster](d.api.Backend)
	if !ok {
		return nil, errors.ErrUnsupported
	}
	err = remote.Cluster(ctx, func(api dlmv1connect.ClusterServiceClient) (err error) {
		status, err = api.Status(ctx, &dlmv1.StatusRequest{})
		return err
	})
	return status, err
}
