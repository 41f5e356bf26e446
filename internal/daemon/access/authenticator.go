package access

import (
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"strings"
	"sync"

	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/yamlflags"
	"github.com/go-dlm/dlm/internal/reload"
)

// Authenticator maps requests to clients. It is safe for concurrent use.
type Authenticator struct {
	file      string
	defaults  Limits
	anonymous *Client       // set if there is no file
	files     *reload.Files // nil if there is no file

	mu                             sync.RWMutex
	byName, byToken, byCertificate map[string]*Client
	authorities                    map[string]*authority
}

// NewAuthenticator reads a clients file. Without a file, every caller is the
// client "anonymous" and has all permissions.
func NewAuthenticator(file string, defaults Limits) (*Authenticator, error) {
	a := &Authenticator{file: file, defaults: defaults}
	if file == "" {
		a.anonymous = newClient(profile{Name: "anonymous", Limits: defaults, permissions: allPermissions, prefixes: []string{""}})
		return a, nil
	}
	var err error
	if a.files, err = reload.Load(reload.Spec{Paths: []string{file}, Apply: a.apply}); a.files == nil {
		return nil, fmt.Errorf("clients-file: %w", err)
	}
	if err != nil {
		return nil, err
	}
	return a, nil
}

// Files returns the clients file for polling, or nil if there is none.
func (a *Authenticator) Files() *reload.Files { return a.files }

// Enabled reports whether callers need credentials.
func (a *Authenticator) Enabled() bool { return a.anonymous == nil }

// Reload reads the file again. After an error the previous clients remain.
func (a *Authenticator) Reload() error {
	if !a.Enabled() {
		return nil
	}
	return a.files.Reload()
}

func (a *Authenticator) apply(contents [][]byte) error {
	profiles, errs := parseClients(contents[0], a.defaults)
	if len(errs) > 0 {
		return errors.Join(yamlflags.InFile(a.file, errs)...)
	}
	a.replace(profiles)
	return nil
}

func (a *Authenticator) replace(profiles []profile) {
	a.mu.Lock()
	defer a.mu.Unlock()
	previous := a.byName
	a.byName, a.byToken, a.byCertificate = map[string]*Client{}, map[string]*Client{}, map[string]*Client{}
	for _, p := range profiles {
		c := previous[p.Name]
		if c == nil || !reflect.DeepEqual(c.profile, p) {
			c = newClient(p)
		}
		a.byName[p.Name] = c
		for _, hash := range p.tokenHashes {
			a.byToken[hash] = c
		}
		for _, name := range p.certificateNames {
			a.byCertificate[name] = c
		}
	}
	for name, c := range previous {
		if a.byName[name] != c {
			c.revoke()
		}
	}
}

// Authenticate identifies the caller by its bearer token or, if it sent none, by
// its verified certificate.
func (a *Authenticator) Authenticate(r *http.Request) (*Client, error) {
	if !a.Enabled() {
		return a.anonymous, nil
	}
	a.mu.RLock()
	defer a.mu.RUnlock()
	if header := r.Header.Get("Authorization"); header != "" {
		return a.fromHeader(header)
	}
	if r.TLS != nil && len(r.TLS.VerifiedChains) > 0 {
		return a.fromCertificate(r.TLS.VerifiedChains)
	}
	return nil, apiconv.Refusef(apiconv.ErrUnauthenticated, "send a bearer token or a client certificate")
}

func (a *Authenticator) fromHeader(header string) (*Client, error) {
	scheme, token, _ := strings.Cut(header, " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return nil, apiconv.Refusef(apiconv.ErrUnauthenticated, `the Authorization header must have the form "Bearer TOKEN"`)
	}
	// The lookup's timing depends only on the hash, so it does not reveal a token.
	if c := a.byToken[HashToken(strings.TrimSpace(token))]; c != nil {
		return c, nil
	}
	return nil, apiconv.Refusef(apiconv.ErrUnauthenticated, "unknown bearer token")
}
