package server

import "net/http"

// MaxRequests is the limit on one client's requests in progress.
const MaxRequests = maxRequests

// MaxSteps is the limit on one client's acquisitions in progress, and on its releases.
const MaxSteps = maxSteps

// Handler serves requests without a connection.
func (s *Server) Handler() http.Handler { return s.http.Handler }

// AddConnections counts connections that a test does not open.
func (s *Server) AddConnections(n int64) { s.connections.Add(n) }
