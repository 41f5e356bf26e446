package redislock

import (
	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
)

// Defaults returns the options with their defaults.
func (o *Options) Defaults() (Options, error) { return o.withDefaults() }

// Acquired reads the reply of the script acquire.
func Acquired(req *driver.Request, reply any) (driver.Lease, error) {
	return readAcquire(*req, server.NewReply(reply))
}
