package server

import (
	"io"
	"net/http"

	"github.com/go-dlm/dlm/api/openapi"
)

// serveOpenAPI needs no credentials, as all nodes of a release serve the same text.
func serveOpenAPI(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", "application/yaml")
	_, _ = io.WriteString(w, openapi.YAML) // the caller may be gone
}
