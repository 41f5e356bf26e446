package storeurl

import (
	"errors"
	"sync"

	"github.com/go-dlm/dlm/driver"
)

// WithCloser returns a backend whose Close also calls closeClient, once.
func WithCloser(backend driver.Backend, closeClient func() error) driver.Backend {
	return &closingBackend{backend, sync.OnceValue(closeClient)}
}

// Adopt is [WithCloser] for the result of a constructor. If the constructor
// failed, it closes the client at once. closeClient may be nil.
func Adopt(backend driver.Backend, err error, closeClient func() error) (driver.Backend, error) {
	if closeClient == nil {
		closeClient = func() error { return nil }
	}
	if err != nil {
		return nil, errors.Join(err, closeClient())
	}
	return WithCloser(backend, closeClient), nil
}

type closingBackend struct {
	driver.Backend
	closeClient func() error
}

func (b *closingBackend) Unwrap() driver.Backend { return b.Backend }

func (b *closingBackend) Close() error { return errors.Join(b.Backend.Close(), b.closeClient()) }
