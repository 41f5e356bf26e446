package quorum

import (
	"embed"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
)

//go:embed lua
var lua embed.FS

// The last file of each script describes its arguments and its reply.
var (
	acquireScript  = server.NewScript(lua, "record", "queue", "marker", "acquire").Cancellable()
	commitScript   = server.NewScript(lua, "record", "commit")
	rollbackScript = server.NewScript(lua, "record", "queue", "rollback").Cancellable()
	releaseScript  = server.NewScript(lua, "record", "queue", "marker", "release")
	extendScript   = server.NewScript(lua, "record", "marker", "extend")
	restoreScript  = extendScript.Cancellable()
	inspectScript  = server.NewScript(lua, "record", "marker", "inspect")
	contactScript  = server.NewScript(lua, "record", "marker", "contact")

	bootstrapScript   = server.NewScript(lua, "instance", "bootstrap")
	provisionalScript = server.NewScript(lua, "instance", "provisional")
)

// keys returns the names of a lock's record and queue, and the node's keys.
func (b *Backend) keys(key string) []string {
	record := server.RecordKey(b.opts.Prefix, key)
	return b.withNodeKeys(record, record+server.QueueSuffix)
}

// withNodeKeys appends the keys that all locks share; see lua/record.lua.
func (b *Backend) withNodeKeys(keys ...string) []string {
	return append(keys, b.markerKey(), b.opts.Prefix+"!tokens")
}

// markerKey names the key that detects data loss; see lua/marker.lua.
func (b *Backend) markerKey() string { return b.opts.Prefix + "!node" }

// ownerCall builds a call whose first argument is the owner.
func (b *Backend) ownerCall(script *server.Script, id ownerID, args ...any) server.Call {
	return server.Call{Script: script, Keys: b.keys(id.key), Args: append([]any{id.owner}, args...), Owners: []string{id.owner}}
}
