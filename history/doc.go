// Package history records who held each lock, and how each hold ended.
package history
