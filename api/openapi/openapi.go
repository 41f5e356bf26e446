// Package openapi holds the OpenAPI description of the daemon's JSON API.
package openapi

import _ "embed" // for YAML

// YAML describes dlm.v1.LockService. A test compares it with dlm.proto.
//
//go:embed openapi.yaml
var YAML string
