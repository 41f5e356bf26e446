package certs

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// Verify verifies a presented chain for a usage, and returns the path to a root that
// lasts longest. After a [*DateError] it still returns the path, as far as it is known.
func Verify(presented []*x509.Certificate, roots *x509.CertPool, usage x509.ExtKeyUsage) ([]*x509.Certificate, error) {
	leaf := presented[0]
	opts := x509.VerifyOptions{Roots: roots, Intermediates: Pool(presented[1:]...), KeyUsages: []x509.ExtKeyUsage{usage}}
	paths, err := leaf.Verify(opts)
	if err == nil {
		return Longest(paths), nil
	}
	// Package x509 reports an expired CA as an unknown one. Find the path at another time.
	for _, opts.CurrentTime = range []time.Time{leaf.NotBefore, leaf.NotAfter} {
		if paths, _ := leaf.Verify(opts); len(paths) > 0 {
			return Longest(paths), cmp.Or(CheckDates(Longest(paths)...), err)
		}
	}
	return presented, cmp.Or(CheckDates(presented...), CheckUsage(leaf, usage), fmt.Errorf("%s is not trusted: %w", Describe(leaf), err))
}

// Longest returns the verified chain that expires last.
func Longest(chains [][]*x509.Certificate) []*x509.Certificate {
	return slices.MaxFunc(chains, func(a, b []*x509.Certificate) int { return NotAfter(a...).Compare(NotAfter(b...)) })
}

// CheckUsage checks that a certificate allows server or client authentication.
func CheckUsage(cert *x509.Certificate, usage x509.ExtKeyUsage) error {
	unrestricted := len(cert.ExtKeyUsage)+len(cert.UnknownExtKeyUsage) == 0 || slices.Contains(cert.ExtKeyUsage, x509.ExtKeyUsageAny)
	if unrestricted || slices.Contains(cert.ExtKeyUsage, usage) {
		return nil
	}
	name := "serverAuth"
	if usage == x509.ExtKeyUsageClientAuth {
		name = "clientAuth"
	}
	return fmt.Errorf("%s lacks the extended key usage %s", Describe(cert), name)
}

// DateErrorOf returns the reason if a handshake failed for the dates of the server's
// chain, or nil. Nil roots are the system's.
func DateErrorOf(handshake error, roots *x509.CertPool) *DateError {
	failure, ok := errors.AsType[*tls.CertificateVerificationError](handshake)
	if !ok || len(failure.UnverifiedCertificates) == 0 {
		return nil
	}
	_, err := Verify(failure.UnverifiedCertificates, roots, x509.ExtKeyUsageServerAuth)
	dates, _ := errors.AsType[*DateError](err)
	return dates
}

// Anchored reports whether one of the verified chains of an open connection still ends
// in one of the roots. It ignores dates.
func Anchored(chains [][]*x509.Certificate, roots *x509.CertPool) bool {
	return slices.ContainsFunc(chains, func(chain []*x509.Certificate) bool {
		root := chain[len(chain)-1]
		_, err := root.Verify(x509.VerifyOptions{Roots: roots, CurrentTime: root.NotBefore, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}})
		return err == nil
	})
}
