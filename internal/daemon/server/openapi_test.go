package server_test

import (
	"testing"

	"github.com/go-dlm/dlm/api/openapi"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

func TestOpenAPIIsServedWithoutCredentials(t *testing.T) {
	t.Parallel()
	f := start(t, server.Config{}, client("a"))
	for _, path := range []string{"/openapi.yaml", "/dlm/openapi.yaml"} {
		f.get(path).want(t, 200, openapi.YAML)
	}
}
