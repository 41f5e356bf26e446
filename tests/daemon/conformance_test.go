package daemon_test

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/patterntest"
	"github.com/go-dlm/dlm/tests/rig"
)

// freezableConn withholds responses while the mutex is locked. It costs less
// than a proxy, which matters for the suite's many thousand calls.
type freezableConn struct {
	net.Conn
	frozen *sync.RWMutex
}

func (c freezableConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.frozen.RLock()
	defer c.frozen.RUnlock()
	return n, err
}

// harness connects clients over TCP to a new server.
func harness(tb testing.TB) *drivertest.Harness {
	srv := daemontest.Start(tb, server.Config{Backend: daemontest.Memory(tb, drivertest.LivenessWindow(tb, 2*time.Second))})
	var frozen sync.RWMutex
	opts := &remotelock.Options{Timeout: daemontest.Patience, Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		return freezableConn{conn, &frozen}, err
	}}
	return &drivertest.Harness{
		Unit: 500 * time.Millisecond,
		Open: func(tb testing.TB) driver.Backend {
			b, err := remotelock.New(tb.Context(), []string{srv.Addr}, opts)
			must(tb, err)
			return b
		},
		Freeze: func(testing.TB) (thaw func()) {
			frozen.Lock()
			return frozen.Unlock
		},
	}
}

func TestConformance(t *testing.T) {
	// HTTP/2 is slow under the race detector. With more cases at once, the busy ones
	// would starve those that measure a TTL.
	admit := rig.LimitCases(6)
	drivertest.Run(t, func(t *testing.T) *drivertest.Harness {
		admit(t)
		return harness(t)
	})
}

func TestPatterns(t *testing.T) { patterntest.Run(t, patterntest.Over(harness)) }
