// Package dlmv1connect holds the generated clients and handlers of the daemon's API.
package dlmv1connect
