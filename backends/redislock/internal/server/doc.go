// Package server talks to one Redis deployment for the plain and the quorum backend.
// It batches and cancels script calls, classifies errors, subscribes and lists keys.
package server
