package remotelock

import (
	"cmp"
	"context"
	"net"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/internal/apiconv"
)

// target is one address of an endpoint.
type target struct {
	addr string // IP address and port
	host string // the name for the Host header and the certificate
}

func isSRV(endpoint string) bool { return strings.HasPrefix(endpoint, "_") }

func checkEndpoints(endpoints []string) error {
	if len(endpoints) == 0 {
		return apiconv.Invalidf("no endpoints")
	}
	for _, endpoint := range endpoints {
		host, port, _ := net.SplitHostPort(endpoint)
		number, err := strconv.ParseUint(port, 10, 16)
		valid := host != "" && err == nil && number != 0
		if isSRV(endpoint) {
			valid = strings.Contains(endpoint, "._tcp.") && !strings.Contains(endpoint, ":")
		}
		if !valid {
			return apiconv.Invalidf("endpoint %q must be HOST:PORT or an SRV name such as _dlm._tcp.example.com", endpoint)
		}
	}
	return nil
}

// resolve may return both targets and an error, if only some SRV targets resolve.
func resolve(ctx context.Context, resolver *net.Resolver, endpoint string) ([]target, error) {
	if !isSRV(endpoint) {
		host, port, _ := net.SplitHostPort(endpoint)
		return lookupHost(ctx, resolver, host, port, host)
	}
	// Certificates must name the configured domain: the SRV targets come from
	// DNS, which is not authenticated.
	_, domain, _ := strings.Cut(endpoint, "._tcp.")
	_, records, err := resolver.LookupSRV(ctx, "", "", endpoint)
	var targets []target
	for _, record := range records {
		found, lookupErr := lookupHost(ctx, resolver, record.Target, strconv.Itoa(int(record.Port)), domain)
		targets, err = append(targets, found...), cmp.Or(err, lookupErr)
	}
	return targets, err
}

func lookupHost(ctx context.Context, resolver *net.Resolver, host, port, name string) ([]target, error) {
	ips, err := resolver.LookupHost(ctx, host)
	return apiconv.Map(ips, func(ip string) target { return target{net.JoinHostPort(ip, port), strings.TrimSuffix(name, ".")} }), err
}
