// Package api holds the OpenAPI description of the daemon's JSON API.
package api

import _ "embed" // for OpenAPI

// OpenAPI describes dlm.v1.LockService in YAML. A test compares it with dlm.proto.
//
//go:embed openapi.yaml
var OpenAPI string
