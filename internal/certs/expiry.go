package certs

import (
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// Describe names a certificate. The result is safe to print.
func Describe(cert *x509.Certificate) string {
	names := append([]string{cert.Subject.CommonName}, cert.DNSNames...)
	for _, uri := range cert.URIs {
		names = append(names, uri.String())
	}
	for _, ip := range cert.IPAddresses {
		names = append(names, ip.String())
	}
	names = append(names, cert.Subject.String(), fmt.Sprintf("serial %x", cert.SerialNumber))
	kind := "certificate"
	if cert.IsCA {
		kind = "CA certificate"
	}
	return fmt.Sprintf("%s %.128q", kind, names[slices.IndexFunc(names, func(name string) bool { return name != "" })])
}

// DateError reports a certificate that has expired or is not yet valid.
type DateError struct {
	Cert    *x509.Certificate
	Expired bool
}

func (e *DateError) Error() string {
	if e.Expired {
		return fmt.Sprintf("%s expired at %s", Describe(e.Cert), format(e.Cert.NotAfter))
	}
	return fmt.Sprintf("%s is not valid until %s", Describe(e.Cert), format(e.Cert.NotBefore))
}

func format(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// CheckDates returns a [*DateError] unless all certificates are valid now. It names
// the one nearest to the root, because renewing those below it would not help.
func CheckDates(chain ...*x509.Certificate) error {
	now := time.Now()
	for _, cert := range slices.Backward(chain) {
		if expired := now.After(cert.NotAfter); expired || now.Before(cert.NotBefore) {
			return &DateError{cert, expired}
		}
	}
	return nil
}

// RenewBy returns when warnings about a chain begin: in the last quarter of a
// certificate's life, but for at most 30 days. Automatic issuers renew before that,
// with a third or a half left. A life of two hours or more gets at least an hour.
func RenewBy(chain ...*x509.Certificate) time.Time {
	cert := mostUrgent(chain)
	life := cert.NotAfter.Sub(cert.NotBefore)
	notice := min(life/4, 30*24*time.Hour)
	if life >= 2*time.Hour {
		notice = max(notice, time.Hour)
	}
	return cert.NotAfter.Add(-notice)
}

// NotAfter returns when the first certificate of a chain expires.
func NotAfter(chain ...*x509.Certificate) time.Time {
	return slices.MinFunc(chain, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }).NotAfter
}

func mostUrgent(chain []*x509.Certificate) *x509.Certificate {
	if len(chain) == 1 {
		return chain[0]
	}
	return slices.MinFunc(chain, func(a, b *x509.Certificate) int { return RenewBy(a).Compare(RenewBy(b)) })
}

// RenewalAdvice is the fix for a node's certificate that expires or is refused.
const RenewalAdvice = "replace the certificate's files, as dlm cluster renew does, or dlm cluster rotate-ca for a CA; no restart is needed"

// Finding reports on the dates of a chain, which must not be empty.
func Finding(check, server, fix string, chain ...*x509.Certificate) driver.Finding {
	f := driver.Finding{Check: check, Server: server}
	cert := mostUrgent(chain)
	switch err := CheckDates(chain...); {
	case err != nil:
		f.Severity, f.Detail, f.Fix = driver.SeverityCritical, err.Error(), fix
	case !time.Now().Before(RenewBy(cert)):
		f.Severity, f.Fix = driver.SeverityWarning, fix
		f.Detail = fmt.Sprintf("%s expires in %s, at %s", Describe(cert), remaining(cert), format(cert.NotAfter))
	default:
		f.Detail = fmt.Sprintf("%s is valid until %s", Describe(chain[0]), format(NotAfter(chain...)))
	}
	return f
}

func remaining(cert *x509.Certificate) string {
	left := time.Until(cert.NotAfter)
	if days := left / (24 * time.Hour); days >= 2 {
		return fmt.Sprintf("%d days", int(days))
	}
	return left.Round(time.Second).String()
}
