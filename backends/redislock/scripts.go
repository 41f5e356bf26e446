package redislock

import (
	"crypto/sha1"
	_ "embed"
	"encoding/hex"
	"strings"
)

// The scripts. Each begins with the case that happens almost always, goes on with
// one that is frequent under contention, and then with what all share (queue.lua).
var (
	//go:embed lua/cancel.lua
	cancelLua string
	//go:embed lua/cancellable.lua
	cancellableLua string
	//go:embed lua/record.lua
	recordLua string
	//go:embed lua/acquire.lua
	acquireLua string
	//go:embed lua/acquire_wait.lua
	acquireWaitLua string
	//go:embed lua/acquire_permit.lua
	acquirePermitLua string
	//go:embed lua/acquire_full.lua
	acquireFullLua string
	//go:embed lua/acquire_slow.lua
	acquireSlowLua string
	//go:embed lua/acquire_together.lua
	acquireTogetherLua string
	//go:embed lua/resize.lua
	resizeLua string
	//go:embed lua/acquire_all.lua
	acquireAllLua string
	//go:embed lua/downgrade.lua
	downgradeLua string
	//go:embed lua/downgrade_slow.lua
	downgradeSlowLua string
	//go:embed lua/release.lua
	releaseLua string
	//go:embed lua/release_next.lua
	releaseNextLua string
	//go:embed lua/release_permit.lua
	releasePermitLua string
	//go:embed lua/release_slow.lua
	releaseSlowLua string
	//go:embed lua/force.lua
	forceLua string
	//go:embed lua/force_slow.lua
	forceSlowLua string
	//go:embed lua/tell.lua
	tellLua string
	//go:embed lua/queue.lua
	queueLua string
	//go:embed lua/each.lua
	eachLua string
	//go:embed lua/together.lua
	togetherLua string
	//go:embed lua/extend.lua
	extendLua string
	//go:embed lua/inspect.lua
	inspectLua string
	//go:embed lua/probe.lua
	probeLua string
	//go:embed lua/quorum_head.lua
	quorumHeadLua string
	//go:embed lua/quorum_acquire.lua
	quorumAcquireLua string
	//go:embed lua/quorum_settle.lua
	quorumSettleLua string
	//go:embed lua/quorum_token.lua
	quorumTokenLua string
	//go:embed lua/quorum_release.lua
	quorumReleaseLua string
	//go:embed lua/quorum_extend.lua
	quorumExtendLua string
	//go:embed lua/quorum_inspect.lua
	quorumInspectLua string
	//go:embed lua/quorum_begin.lua
	quorumBeginLua string

	acquireScript = newLockScript(cancellableLua+acquireLua+acquireWaitLua+acquirePermitLua+acquireFullLua+tellLua+queueLua+acquireSlowLua, acquireTogetherLua)
	releaseScript = newLockScript(releaseLua+tellLua+releaseNextLua+releasePermitLua+queueLua+releaseSlowLua, "")
	forceScript   = newScript(recordLua + forceLua + tellLua + queueLua + forceSlowLua)
	extendScript  = newScript(eachLua + extendLua)

	acquireAllScript = newScript(recordLua + cancellableLua + acquireAllLua)
	resizeScript     = newScript(recordLua + cancellableLua + acquireLua + acquireFullLua + tellLua + queueLua + resizeLua + acquireSlowLua)
	downgradeScript  = newScript(recordLua + downgradeLua + tellLua + queueLua + downgradeSlowLua)

	inspectScript = newScript(inspectLua)
	cancelScript  = newScript(cancelLua)
	probeScript   = newScript(probeLua)

	quorumAcquireScript = newScript(cancellableLua + quorumHeadLua + quorumAcquireLua)
	quorumSettleScript  = newScript(cancellableLua + quorumHeadLua + quorumSettleLua)
	quorumTokenScript   = newScript(quorumHeadLua + quorumTokenLua)
	quorumReleaseScript = newScript(quorumHeadLua + quorumReleaseLua)
	quorumInspectScript = newScript(quorumHeadLua + quorumInspectLua)
	quorumExtendScript  = newScript(quorumExtendLua)
	quorumRefillScript  = newScript(cancellableLua + quorumExtendLua)
	quorumBeginScript   = newScript(quorumBeginLua)
)

// script is a Lua program that the server keeps under its SHA-1.
type script struct {
	source, sha string
	// cancellable says that the script takes a request ID; see cancel.go.
	cancellable bool
	// together makes several calls of the script at once. It may be nil.
	together *script
}

func newScript(source string) *script {
	sum := sha1.Sum([]byte(source))
	return &script{source: source, sha: hex.EncodeToString(sum[:]), cancellable: strings.Contains(source, cancellableLua)}
}

// newLockScript makes a script about one lock, which can be called for several, too;
// first is what is done before the first of them.
func newLockScript(source, first string) *script {
	s := newScript(recordLua + source)
	s.together = newScript(recordLua + eachLua + "\nlocal function one(KEYS, ARGV)\n" + source + "end\n" + first + togetherLua)
	return s
}
