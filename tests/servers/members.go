package servers

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"sync"
)

// member is a daemon that belongs to a cluster and has an HTTP API. Etcd and
// Consul embed it.
type member struct {
	daemon
	tls *tls.Config // for clients; nil without TLS
}

func (m *member) base() *member { return m }

// memberSpec describes the servers that startMembers starts.
type memberSpec struct {
	what, bin string
	count     int
	// extraPorts is the number of ports that each needs besides the client port.
	extraPorts int
	// tls writes certFile and keyFile into each server's directory.
	tls bool
}

// startMembers starts servers concurrently, and waits until all are ready. It
// calls configure for each once all have their ports and directories; configure
// sets argv and ready.
func startMembers[T any, P interface {
	*T
	base() *member
}](tb TB, spec memberSpec, configure func(i int, all []P)) []P {
	tb.Helper()
	for attempt := 1; ; attempt++ {
		all, members := make([]P, spec.count), make([]*member, spec.count)
		for i := range all {
			all[i] = new(T)
			members[i] = all[i].base()
			if err := members[i].allocate(tb, spec); err != nil {
				tb.Fatalf("servers: preparing %s: %v", spec.what, err)
			}
		}
		for i := range all {
			configure(i, all)
		}
		err := launchMembers(members)
		if err == nil {
			return all
		}
		if !errors.Is(err, errPortInUse) || attempt == 10 {
			tb.Fatalf("servers: starting %s: %v", spec.what, err)
		}
	}
}

// launchMembers starts all members. If one fails, it stops the others.
func launchMembers(members []*member) error {
	errs := make([]error, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() {
			if errs[i] = m.launch(); errs[i] != nil {
				for _, other := range members {
					other.close()
				}
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// allocate reserves the directory and the ports until the test ends.
func (m *member) allocate(tb TB, spec memberSpec) (err error) {
	m.tb, m.what, m.bin = tb, spec.what, spec.bin
	m.dir = m.tempDir()
	if m.port, err = takePort(); err != nil {
		return err
	}
	m.extraPorts = make([]int, spec.extraPorts)
	for i := range m.extraPorts {
		if m.extraPorts[i], err = takePort(); err != nil {
			return err
		}
	}
	if !spec.tls {
		return nil
	}
	id, err := theIdentity()
	if err != nil {
		return err
	}
	m.tls = id.clientConfig()
	return id.write(m.dir)
}

// TLSConfig returns a client configuration that trusts the server's certificate,
// or nil if the server does not use TLS.
func (m *member) TLSConfig() *tls.Config { return m.tls.Clone() }

// WaitReady waits until the server serves requests, and so has a leader.
func (m *member) WaitReady() {
	m.tb.Helper()
	if err := poll(changePatience, m.probe); err != nil {
		m.tb.Fatalf("servers: %s on %s: %v", m.what, m.Addr(), err)
	}
}

// running reports whether the process is neither dead nor paused.
func (m *member) running() bool {
	p := m.current()
	return !p.exited() && !p.paused.Load()
}

// url returns the base URL of the client port.
func (m *member) url() string {
	if m.tls != nil {
		return "https://" + m.Addr()
	}
	return "http://" + m.Addr()
}

// request sends an HTTP request on a new connection, and returns the response
// body. Any status but 200 is an error. header and body may be nil.
func (m *member) request(ctx context.Context, method, path string, header http.Header, body io.Reader) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, m.url()+path, body)
	if err != nil {
		return nil, err
	}
	if header != nil {
		req.Header = header
	}
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: m.TLSConfig()}}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = errors.New(resp.Status + ": " + string(data))
	}
	return data, err
}

// memberAddrs returns the client addresses of servers.
func memberAddrs[S interface{ Addr() string }](list []S) []string {
	addrs := make([]string, len(list))
	for i, s := range list {
		addrs[i] = s.Addr()
	}
	return addrs
}
