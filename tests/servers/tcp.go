package servers

import (
	"context"
	"net"
	"sync"
)

// ServeTCP calls serve for each connection to the returned address, and then closes the
// connection. The end of the test closes all.
func ServeTCP(tb TB, serve func(net.Conn)) string {
	tb.Helper()
	l, err := listen("127.0.0.1:0")
	if err != nil {
		tb.Fatalf("servers: %v", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			wg.Go(func() {
				defer conn.Close()
				defer context.AfterFunc(ctx, func() { conn.Close() })()
				serve(conn)
			})
		}
	})
	tb.Cleanup(func() {
		_ = l.Close() // fails only if it is closed
		cancel()
		wg.Wait()
	})
	return l.Addr().String()
}
