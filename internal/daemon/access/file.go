package access

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/yamlflags"
	"github.com/go-dlm/dlm/internal/setting"
)

var (
	namePattern = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)
	hashPattern = regexp.MustCompile(`^[0-9a-f]{64}$`)
	// bareStar matches a value that YAML takes for an alias without a name.
	bareStar = regexp.MustCompile(`(?m)^[^#]*(?:[\[,]|[:-] ) *\*(?:\W|$)`)
)

const maxRate = 1 << 30

// HashToken returns the form in which the clients file stores a bearer token.
// Tokens are long and random, so a fast hash is enough.
func HashToken(token string) string {
	sum := sha256.Sum256([]byte(token))
	return hex.EncodeToString(sum[:])
}

// CheckFile validates the contents of a clients file for a server with the highest
// max-ttl. The error has one line for each problem.
func CheckFile(data []byte) error {
	limits := DefaultLimits()
	limits.MaxTTL = dlm.MaxTTL
	_, errs := parseClients(data, limits)
	return errors.Join(errs...)
}

// CheckEntry validates the settings of a new client. Unlike a clients file, it refuses
// a prefix that is empty or looks like a pattern.
func CheckEntry(name string, prefixes, permissions []string) error {
	p := profile{Name: name, Limits: DefaultLimits(), permissions: permissions, certificateNames: []string{"unused"}}
	problems := slices.Concat(p.identityProblems(map[string]string{}), p.limitProblems(p.Limits))
	if hint := wildcardHint(prefixes); hint != "" {
		problems = append(problems, hint)
	}
	if slices.ContainsFunc(prefixes, func(prefix string) bool { return prefix == "" || !utf8.ValidString(prefix) }) {
		problems = append(problems, "a prefix must be UTF-8 and not empty; leave the prefixes out to allow all keys")
	}
	for _, prefix := range prefixes {
		if err := setting.CheckName(prefix); err != nil {
			problems = append(problems, fmt.Sprintf("the prefix %q %v", prefix, err))
		}
	}
	if len(problems) > 0 {
		return fmt.Errorf("client %q: %s", name, strings.Join(problems, "; "))
	}
	return nil
}

// parseClients reads a clients file, and reports all its errors.
func parseClients(data []byte, defaults Limits) ([]profile, []error) {
	root, err := yamlflags.Parse(data)
	if err != nil {
		if bareStar.Match(data) {
			err = fmt.Errorf("%w (* is not a wildcard; leave the prefixes out to allow all keys)", err)
		}
		return nil, []error{err}
	}
	var profiles []profile
	credentials := make(map[string]string)
	errs := yamlflags.Each(root, func(key, value *yaml.Node) []error {
		p := profile{Name: key.Value}
		errs := yamlflags.Apply(value, p.flags(defaults))
		p.normalize()
		problems := slices.Concat(p.identityProblems(credentials), p.limitProblems(defaults))
		for _, problem := range problems {
			errs = append(errs, yamlflags.Errorf(key, "client %q: %s", p.Name, problem))
		}
		profiles = append(profiles, p)
		return errs
	})
	if len(profiles) == 0 && len(errs) == 0 {
		errs = append(errs, errors.New("the file defines no clients"))
	}
	return profiles, errs
}

// flags is the schema of an entry.
func (p *profile) flags(defaults Limits) *pflag.FlagSet {
	f := pflag.NewFlagSet(p.Name, pflag.ContinueOnError)
	f.StringArrayVar(&p.tokenHashes, "token-sha256", nil, "")
	f.StringArrayVar(&p.certificateNames, "certificate-names", nil, "")
	f.StringArrayVar(&p.permissions, "permissions", []string{string(Acquire), string(Read)}, "")
	f.StringArrayVar(&p.prefixes, "prefixes", []string{""}, "")
	f.DurationVar(&p.MinTTL, "min-ttl", defaults.MinTTL, "")
	f.DurationVar(&p.MaxTTL, "max-ttl", defaults.MaxTTL, "")
	f.Float64Var(&p.Rate, "rate", defaults.Rate, "")
	f.IntVar(&p.Burst, "burst", defaults.Burst, "")
	f.IntVar(&p.MaxLocks, "max-locks", defaults.MaxLocks, "")
	f.IntVar(&p.MaxWaiters, "max-waiters", defaults.MaxWaiters, "")
	f.IntVar(&p.MaxStreams, "max-streams", defaults.MaxStreams, "")
	return f
}

func (p *profile) normalize() {
	p.tokenHashes = apiconv.Map(p.tokenHashes, strings.ToLower)
	var disjoint []string
	for _, prefix := range slices.Sorted(slices.Values(p.prefixes)) {
		if len(disjoint) == 0 || !strings.HasPrefix(prefix, disjoint[len(disjoint)-1]) {
			disjoint = append(disjoint, prefix)
		}
	}
	p.prefixes = disjoint
}

// identityProblems also records the client's credentials in seen. It never quotes
// a hash, which may be a token pasted by mistake.
func (p *profile) identityProblems(seen map[string]string) (problems []string) {
	if !namePattern.MatchString(p.Name) {
		problems = append(problems, "the name must have 1 to 64 letters, digits, dots, hyphens or underscores")
	}
	credentials := slices.Concat(p.tokenHashes, p.certificateNames)
	if len(credentials) == 0 || slices.Contains(credentials, "") {
		problems = append(problems, "set token-sha256 or certificate-names to non-empty values")
	}
	for _, credential := range credentials {
		if other, ok := seen[credential]; ok && other != p.Name {
			problems = append(problems, fmt.Sprintf("shares a token or certificate name with client %q", other))
		}
		seen[credential] = p.Name
	}
	for _, hash := range p.tokenHashes {
		if !hashPattern.MatchString(hash) || hash == HashToken("") {
			problems = append(problems, "token-sha256 must be the SHA-256 hash of a non-empty token, as 64 hexadecimal digits")
		}
	}
	return problems
}

func (p *profile) limitProblems(defaults Limits) (problems []string) {
	for _, permission := range p.permissions {
		if !slices.Contains(allPermissions, permission) {
			problems = append(problems, fmt.Sprintf("unknown permission %q; choose from [%s]", permission, strings.Join(allPermissions, ", ")))
		}
	}
	if p.MinTTL < time.Millisecond || p.MinTTL > p.MaxTTL || p.MaxTTL > defaults.MaxTTL {
		problems = append(problems, fmt.Sprintf("min-ttl and max-ttl are %v and %v, must be in order between 1ms and the server's max-ttl of %v",
			p.MinTTL, p.MaxTTL, defaults.MaxTTL))
	}
	if !(p.Rate >= 0 && p.Rate <= maxRate) || p.Burst < 0 {
		problems = append(problems, fmt.Sprintf("rate and burst must be between 0 and %d", maxRate))
	}
	if min(p.MaxLocks, p.MaxWaiters, p.MaxStreams) < 1 {
		problems = append(problems, "max-locks, max-waiters and max-streams must be at least 1")
	}
	return problems
}
