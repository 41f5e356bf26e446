package clockskew

import (
	"net/netip"
	"slices"
	"time"
)

// minPublicPause is the shortest poll interval that RFC 4330, section 10, allows.
const minPublicPause = 15 * time.Second

// minPauseFor returns the shortest pause between two polls of the servers.
func minPauseFor(servers []server) time.Duration {
	if slices.ContainsFunc(servers, server.mayBePublic) {
		return minPublicPause
	}
	return 0
}

// mayBePublic is true for any host name, which can resolve to a public address.
func (s server) mayBePublic() bool {
	addr, err := netip.ParseAddrPort(s.address)
	return err != nil || !addr.Addr().IsLoopback() && !addr.Addr().IsPrivate()
}
