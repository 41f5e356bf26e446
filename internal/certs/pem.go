// Package certs parses and verifies X.509 certificates, and describes their
// problems in the same words for nodes, clients and operators.
package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"slices"
)

func withoutBOM(data []byte) []byte { return bytes.TrimPrefix(data, []byte("\ufeff")) }

// ParseKeyPair parses a PEM certificate chain and its private key.
func ParseKeyPair(cert, key []byte) (*tls.Certificate, error) {
	pair, err := tls.X509KeyPair(withoutBOM(cert), withoutBOM(key))
	if err != nil && (bytes.Contains(key, []byte("BEGIN ENCRYPTED PRIVATE KEY")) || bytes.Contains(key, []byte("Proc-Type: 4,ENCRYPTED"))) {
		err = errors.New("the private key is encrypted; decrypt it, as with openssl pkey -in KEY -out NEW-KEY")
	}
	return &pair, err
}

// Chain returns the certificates that a key pair presents, leaf first.
func Chain(pair *tls.Certificate) ([]*x509.Certificate, error) {
	if pair == nil || len(pair.Certificate) == 0 {
		return nil, errors.New("the certificate is empty")
	}
	return x509.ParseCertificates(slices.Concat(pair.Certificate...))
}

// ParseBundle returns the certificates of a PEM file. Like
// [x509.CertPool.AppendCertsFromPEM], it skips everything else.
func ParseBundle(data []byte) (bundle []*x509.Certificate, err error) {
	for block, rest := pem.Decode(withoutBOM(data)); block != nil; block, rest = pem.Decode(rest) {
		if cert, err := x509.ParseCertificate(block.Bytes); err == nil && block.Type == "CERTIFICATE" {
			bundle = append(bundle, cert)
		}
	}
	if len(bundle) == 0 {
		return nil, errors.New("has no PEM certificate")
	}
	return bundle, nil
}

// Encode returns certificates in PEM form.
func Encode(bundle ...*x509.Certificate) (data []byte) {
	for _, cert := range bundle {
		data = append(data, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})...)
	}
	return data
}

// Pool returns a pool of the certificates.
func Pool(bundle ...*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, cert := range bundle {
		pool.AddCert(cert)
	}
	return pool
}

// CheckComplete detects a PEM file that is cut off or damaged. Parsers skip such a
// block, and would silently lose a CA or an intermediate certificate.
func CheckComplete(data []byte) error {
	blocks, tail := 0, withoutBOM(data)
	for block, rest := pem.Decode(tail); block != nil; block, rest = pem.Decode(rest) {
		blocks, tail = blocks+1, rest
	}
	begun := bytes.Count(append([]byte("\n"), withoutBOM(data)...), []byte("\n-----BEGIN "))
	if begun != blocks || bytes.HasPrefix(bytes.TrimSpace(tail), []byte("-")) {
		return errors.New("has an incomplete PEM block")
	}
	return nil
}

// CheckReplacement is [CheckComplete] for data that differs from the version in use.
func CheckReplacement(inUse, data []byte) error {
	if bytes.Equal(inUse, data) {
		return nil
	}
	return CheckComplete(data)
}
