package server

import (
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/internal/apiconv"
)

// pageOriginHeader is where the dashboard repeats its origin. A page of another origin
// cannot send it, because the server approves no preflight request.
const pageOriginHeader = "Dlm-Page-Origin"

var crossOrigin = http.NewCrossOriginProtection()

// checkOrigin keeps web pages out: by their Origin, and by the name that a page
// has after DNS rebinding. If a proxy has replaced Host, only Origin shows that name.
func (s *Server) checkOrigin(r *http.Request) error {
	origin := r.Header.Get("Origin")
	// Browsers send no Sec-Fetch-Site over plain HTTP. Check then compares Origin
	// with Host, which fails behind such a proxy.
	ownPage := r.Header.Get("Sec-Fetch-Site") == "" && r.Header.Get(pageOriginHeader) == origin
	if crossOrigin.Check(r) != nil && !ownPage {
		return apiconv.Refusef(apiconv.ErrPermissionDenied, "cross-origin requests are not allowed")
	}
	if s.cfg.Auth.Enabled() {
		return nil
	}
	if err := s.checkHost(r.Host); err != nil && !namesUpstream(r) {
		return err
	}
	if _, host, _ := strings.Cut(origin, "://"); origin != "" {
		return s.checkHost(host)
	}
	return nil
}

func (s *Server) checkHost(hostPort string) error {
	host := (&url.URL{Host: hostPort}).Hostname()
	matches := func(allowed string) bool { return allowed == "*" || strings.EqualFold(allowed, host) }
	if matches("localhost") || net.ParseIP(host) != nil || slices.ContainsFunc(s.cfg.AllowedHosts, matches) {
		return nil
	}
	return apiconv.Refusef(apiconv.ErrPermissionDenied, "host %.256q is not in the server's allowed-hosts", host)
}

// namesUpstream recognizes nginx's default Host, the name of its upstream block. No
// browser speaks HTTP/1.0, and no public domain lacks a dot.
func namesUpstream(r *http.Request) bool {
	return !r.ProtoAtLeast(1, 1) && !strings.Contains(r.Host, ".")
}
