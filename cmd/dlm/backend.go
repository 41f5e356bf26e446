package main

import (
	"errors"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/setting"
	"github.com/go-dlm/dlm/internal/storeurl"
	"github.com/go-dlm/dlm/internal/urltext"
)

const (
	defaultBackend = "sqlite://"
	defaultSource  = "the default store"
)

// trailingSpace matches a URL whose path or last parameter ends in a space.
var trailingSpace = regexp.MustCompile(`^[\w+]+:.*[\pZ\x{200b}\x{feff}]$`)

// urlHelp describes each linked backend's URLs. The backend_NAME.go files fill
// it; the build tag no_NAME leaves one out.
var urlHelp = map[string]string{}

func urlsTopic() *cobra.Command {
	parts := []string{"Select the store with --backend URL, DLM_BACKEND or DLM_BACKEND_FILE."}
	for _, name := range slices.Sorted(maps.Keys(urlHelp)) {
		parts = append(parts, urlHelp[name])
	}
	parts = append(parts, `TLS parameters (except PostgreSQL): ca, cert, key, server_name, insecure.
To read a password from a file, use password_file=PATH, or add _FILE to the name
of its DLM_ variable. Percent-encode special characters, such as %40 for @.

Every store takes token_offset=N, which adds N to its fencing tokens. Use it when
you change stores, with the same N in all processes.`)
	return &cobra.Command{Use: "urls", Short: "Store URLs and their parameters", Long: strings.Join(parts, "\n\n")}
}

// backendURL returns the selected store's URL and where it came from.
func (a *app) backendURL() (text, source string, err error) {
	if a.backend != "" {
		return a.backend, "--backend", nil
	}
	if text, _ := a.LookupEnv("DLM_BACKEND"); text != "" {
		return text, "DLM_BACKEND", nil
	}
	if path, set := a.LookupEnv("DLM_BACKEND_FILE"); set {
		if text, err = readURLFile(path, a.LookupEnv); err != nil {
			return "", "", exitWith(exitStore, "DLM_BACKEND_FILE: %w", err)
		}
		return text, "DLM_BACKEND_FILE", nil
	}
	return defaultBackend, defaultSource, nil
}

// readURLFile returns the URL in the file that a _FILE variable names.
func readURLFile(path string, env dlmurl.Env) (string, error) {
	path, err := setting.SecretPath(path, env)
	if err != nil {
		return "", err
	}
	return storeurl.ReadSecret(path)
}

// store parses the selected store's URL without connecting.
func (a *app) store() (*dlmurl.Store, error) {
	text, source, err := a.backendURL()
	if err != nil {
		return nil, err
	}
	return a.parseStore(text, source)
}

func (a *app) checkConnectTimeout() error {
	if a.connectTimeout < minConnectTimeout || a.connectTimeout > maxConnectTimeout {
		return usageError("--connect-timeout is %v, must be between %v and %v", a.connectTimeout, minConnectTimeout, maxConnectTimeout)
	}
	return nil
}

func (a *app) parseStore(text, source string) (*dlmurl.Store, error) {
	if err := a.checkConnectTimeout(); err != nil {
		return nil, err
	}
	store, err := dlmurl.Parse(text, a.LookupEnv)
	if errors.Is(err, dlmurl.ErrFile) {
		return nil, exitWith(exitStore, "%s: %w", source, err)
	}
	if err != nil {
		return nil, usageError("%s: %w", source, err)
	}
	if err := urltext.CheckNames(text); err != nil {
		return nil, usageError("%s: %w", source, err)
	}
	if warning := urltext.NameWarning(text); warning != "" {
		a.say("warning: %s: %s", source, warning)
	}
	a.warnOfFallback(store, source)
	if trailingSpace.MatchString(text) {
		a.say("warning: ignoring the space at the end of %s; older versions of dlm treat it as part of the name "+
			"and use different locks; remove it on all hosts, or write %%20 to keep those locks", source)
	}
	return store, nil
}
