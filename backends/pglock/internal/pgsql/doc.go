// Package pgsql has what both PostgreSQL backends need to build statements and
// read results. Parameters and results are text, which every driver supports.
package pgsql
