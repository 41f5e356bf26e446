package clusterdir

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"path/filepath"
	"slices"

	"github.com/go-dlm/dlm/internal/certs"
)

// Renew issues new keys and certificates for the named nodes, or for all.
func (d Dir) Renew(names []string, lifetimes Lifetimes) (Result, error) {
	return d.update(func(e *edit) error {
		for _, name := range names {
			if _, err := e.index(name); err != nil {
				return err
			}
		}
		ca, err := e.signer()
		if err != nil {
			return err
		}
		return e.renew(ca, names, lifetimes)
	})
}

func (e *edit) renew(ca *keyPair, names []string, lifetimes Lifetimes) error {
	for _, n := range e.Nodes {
		if len(names) > 0 && !slices.Contains(names, n.Name) {
			continue
		}
		if err := cmp.Or(e.checkUses(n, tlsSettings...), e.issueBoth(e.replace, ca, n, lifetimes)); err != nil {
			return err
		}
	}
	return nil
}

// Step is a step of a CA rotation. Its files must have reached all nodes and clients
// before the next step begins.
type Step string

// The steps, in order.
const (
	Trust   Step = "trust"   // everybody trusts a new CA as well
	Reissue Step = "reissue" // the nodes get certificates from it
	Drop    Step = "drop"    // nobody trusts the old CA
)

// NextStep returns the step that is due, which is [Trust] if no rotation has begun.
func (d Dir) NextStep() Step {
	switch {
	case exists(d.path(nextCA + ".crt")):
		return Reissue
	case exists(d.path(previousCA + ".crt")):
		return Drop
	}
	return Trust
}

// RotateCA takes one step toward a new CA. It refuses a step out of order. The first
// needs neither the old CA's key nor a valid old certificate.
func (d Dir) RotateCA(step Step, lifetimes Lifetimes) (Result, error) {
	return d.update(func(e *edit) error {
		switch next := d.NextStep(); {
		case step != Trust && step != Reissue && step != Drop:
			return invalidf("the step is %q, must be %s, %s or %s; the next one is %s", step, Trust, Reissue, Drop, next)
		case step != next:
			return invalidf("the next step of the rotation is %s, not %s", next, step)
		case step == Trust:
			return e.trust(lifetimes)
		case step == Reissue:
			return e.reissue(lifetimes)
		}
		return e.drop()
	})
}

func (e *edit) trust(lifetimes Lifetimes) error {
	ca, err := newCA(lifetimes.ca())
	if err != nil {
		return err
	}
	ca.write(e.create, nextCA)
	e.caExpiry = ca.cert.NotAfter
	return e.editBundles(func(bundle []byte) []byte {
		return slices.Concat(bytes.TrimRight(bundle, "\r\n"), []byte("\n"), certs.Encode(ca.cert))
	})
}

func (e *edit) reissue(lifetimes Lifetimes) error {
	old, oldErr := e.read(currentCA + ".crt")
	ca, err := e.readCA(nextCA)
	if err := cmp.Or(oldErr, err); err != nil {
		return err
	}
	e.create(previousCA+".crt", old)
	ca.write(e.replace, currentCA)
	e.remove(nextCA + ".key")
	e.remove(nextCA + ".crt")
	return e.renew(ca, nil, lifetimes)
}

func (e *edit) drop() error {
	data, err := e.read(previousCA + ".crt")
	if err != nil {
		return err
	}
	old, err := certs.ParseBundle(data)
	if err != nil {
		return invalidf("%s %w", e.dir.path(previousCA+".crt"), err)
	}
	e.remove(previousCA + ".crt")
	return e.editBundles(func(bundle []byte) []byte { return without(bundle, old[0]) })
}

// without removes a certificate from a PEM file, and keeps the operator's other CAs.
func without(bundle []byte, cert *x509.Certificate) []byte {
	kept := []byte{}
	bundle = bytes.TrimPrefix(bundle, []byte("\ufeff"))
	for {
		block, rest := pem.Decode(bundle)
		if block == nil {
			return append(kept, bundle...)
		}
		if !bytes.Equal(block.Bytes, cert.Raw) {
			kept = append(kept, bundle[:len(bundle)-len(rest)]...)
		}
		bundle = rest
	}
}

// editBundles changes the trusted CAs of the clients and of each node.
func (e *edit) editBundles(change func([]byte) []byte) error {
	names := []string{bundleFile}
	for _, n := range e.Nodes {
		if err := e.checkUses(n, tlsSettings...); err != nil {
			return err
		}
		names = append(names, filepath.Join(n.Name, bundleFile))
	}
	for _, name := range names {
		bundle, err := e.read(name)
		if err != nil {
			return err
		}
		bundle = change(bundle)
		if _, err := certs.ParseBundle(bundle); err != nil {
			return invalidf("%s would trust no CA; copy %s.crt into it", e.dir.path(name), e.dir.path(currentCA))
		}
		e.replace(name, bundle)
	}
	return nil
}
