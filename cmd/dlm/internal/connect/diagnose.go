package connect

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/backend/connerr"
	"github.com/go-dlm/dlm/internal/certs"
)

// Unavailable returns the [*failure.Error] for a store that cannot be used, with its
// address and the cause.
func Unavailable(ctx context.Context, store *dlmurl.Store, err error) error {
	return failure.Errorf(failure.Unavailable, "cannot use %v: %s", store, explain(ctx, store, err))
}

// StoreError turns the error of a call to the store into a [*failure.Error], unless it is
// nil or already is one.
func StoreError(ctx context.Context, store *dlmurl.Store, err error) error {
	if err == nil || errors.As(err, new(*failure.Error)) {
		return err
	}
	if kind := failure.Classify(err); kind != failure.Unavailable {
		return failure.Errorf(kind, "%s", display.PlainError(err))
	}
	return Unavailable(ctx, store, err)
}

// explain names the cause of a failure; err is nil if no request has finished.
//
// Most clients retry internally and report only a timeout, so explain connects to the
// store's addresses once more to see which step fails. Only the backend can tell why a
// server that is reachable does not serve, so its message is kept for such a server.
func explain(ctx context.Context, store *dlmurl.Store, err error) string {
	if errors.Is(err, dlm.ErrInvalid) || failure.IsBusy(err) {
		return display.PlainError(err) // the server responded
	}
	failures, unfinished := probeAll(ctx, store), err == nil
	unreachable := len(failures) > 0 && len(failures) == len(store.Addrs)
	var causes []string
	for _, err := range failures {
		causes = append(causes, err.Error())
	}
	inconclusive := errors.As(errors.Join(failures...), new(inconclusiveProbe))
	if unfinished && len(store.Addrs) > 0 {
		err = askBackend(ctx, store)
	}
	const silence = "the server accepts connections but does not respond"
	switch closed := connerr.ClosedByPeer(err); {
	case closed && store.TLS == nil && !unreachable:
		causes = append(causes, "the server closed the connection ("+display.PlainError(err)+"); check whether it requires TLS")
	case closed, failure.IsStoreFault(err), inconclusive && err != nil:
		causes = append(causes, display.PlainError(err))
	case unreachable:
	case unfinished && errors.Is(err, context.DeadlineExceeded):
		causes = append(causes, silence+" ("+display.PlainError(err)+")")
	case err != nil:
		causes = append(causes, display.PlainError(err))
	case store.File != "":
		causes = append(causes, "the file is busy")
	default:
		causes = append(causes, silence)
	}
	return strings.Join(causes, "; ")
}

// WrongTLS reports whether every address of the store responds, but disagrees with the
// URL about TLS. Some clients report that mistake as they do an outage.
func WrongTLS(ctx context.Context, store *dlmurl.Store) bool {
	if len(store.Addrs) == 0 || store.Name == "kubernetes" { // that backend tells them apart
		return false
	}
	failures := probeAll(ctx, store)
	all := errors.Join(failures...)
	mayBeDown := errors.As(all, new(*net.OpError)) || errors.As(all, new(inconclusiveProbe))
	return len(failures) == len(store.Addrs) && !mayBeDown && ctx.Err() == nil
}

// probeAll returns one error for each address that cannot be connected to.
func probeAll(ctx context.Context, store *dlmurl.Store) []error {
	ctx, cancel := context.WithTimeout(ctx, timeouts.Probe)
	defer cancel()
	failures := make([]error, len(store.Addrs))
	var wg sync.WaitGroup
	for i, addr := range store.Addrs {
		wg.Go(func() { failures[i] = probeAddr(ctx, store, addr) })
	}
	wg.Wait()
	return slices.DeleteFunc(failures, func(err error) bool { return err == nil })
}

// probeAddr describes what is wrong with the connection to addr, or returns nil.
func probeAddr(ctx context.Context, store *dlmurl.Store, addr string) error {
	if strings.HasPrefix(addr, "_") {
		return nil // an SRV name, which only the backend resolves
	}
	network := "tcp"
	if strings.HasPrefix(addr, "/") {
		network = "unix"
	}
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	if store.NegotiatesTLS || network == "unix" {
		return nil
	}
	config := store.TLS.Clone()
	if config == nil {
		// Any certificate proves TLS, so skip the slow loading of the system's CAs.
		config = &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: x509.NewCertPool()}
	}
	if config.ServerName == "" {
		config.ServerName, _, _ = net.SplitHostPort(addr)
	}
	err = tls.Client(conn, config).HandshakeContext(ctx)
	untrusted := errors.As(err, new(*tls.CertificateVerificationError))
	if dates := certs.DateErrorOf(err, config.RootCAs); dates != nil && store.TLS != nil {
		return fmt.Errorf("TLS handshake with %s failed: the server's %v; replace it, or correct this machine's clock", addr, dates)
	}
	switch {
	case store.TLS == nil && (err == nil || untrusted):
		return errors.New(addr + " expects TLS; add an s to the URL's scheme, as in dlms://, rediss:// or etcds://")
	case store.TLS == nil, err == nil:
		return nil
	case store.Name == "kubernetes": // the URL has no TLS settings
		return fmt.Errorf("TLS handshake with %s failed (%s); check the API server and the kubeconfig", addr, display.PlainError(err))
	case untrusted:
		return fmt.Errorf("TLS handshake with %s failed (%v); check the URL's ca and server_name parameters", addr, err)
	}
	handshakeErr := fmt.Errorf("TLS handshake with %s failed (%s); if the port is plaintext, use the scheme without TLS",
		addr, display.PlainError(err))
	if connerr.ClosedByPeer(err) || failure.IsTimeout(err) {
		return inconclusiveProbe{handshakeErr}
	}
	return handshakeErr
}

// inconclusiveProbe is a failure that a busy server, or one at its connection limit, causes too.
type inconclusiveProbe struct{ error }
