package redislock

import (
	"context"

	"github.com/go-dlm/dlm/backends/redislock/internal/check"
	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
)

// Check implements [driver.Checker]. In a cluster it checks all primaries. It needs no
// more permissions than locks do; findings that need a denied command (INFO, CONFIG
// GET) are [driver.SeverityUnknown].
func (b *Backend) Check(ctx context.Context) ([]driver.Finding, error) {
	if err := server.Admit(ctx, b.tasks); err != nil {
		return nil, err
	}
	return check.Finish(ctx, check.Deployment(ctx, b.conn))
}
