package redislock

import (
	"github.com/go-dlm/dlm/backends/redislock/internal/server"
)

// Problem classifies a [ServerError].
type Problem string

// The problems that a [ServerError] can have.
const (
	// ProblemAuth: the user name or password is wrong or missing.
	ProblemAuth Problem = server.ProblemAuth
	// ProblemPermission: the user is denied a command, a key or a channel.
	ProblemPermission Problem = server.ProblemPermission
	// ProblemDatabase: the database number is out of range.
	ProblemDatabase Problem = server.ProblemDatabase
	// ProblemTLS: only one side uses TLS, or a certificate is not trusted.
	ProblemTLS Problem = server.ProblemTLS
	// ProblemNotRedis: the server is not Redis, or lacks Lua scripting.
	ProblemNotRedis Problem = server.ProblemNotRedis
	// ProblemTooOld: the server is older than Redis 6.2.
	ProblemTooOld Problem = server.ProblemTooOld
	// ProblemReplica: the server is a replica. Use its primary.
	ProblemReplica Problem = server.ProblemReplica
	// ProblemCluster: another node of the cluster has the key. Use a cluster client.
	ProblemCluster Problem = server.ProblemCluster
	// ProblemMemory: the server's memory is full, and it may not evict.
	ProblemMemory Problem = server.ProblemMemory
	// ProblemForeign: a key under the prefix holds other data or a newer format.
	ProblemForeign Problem = server.ProblemForeign
	// ProblemSameServer: two clients of a quorum connect to the same server.
	ProblemSameServer Problem = server.ProblemSameServer
	// ProblemAcknowledgement: too few replicas acknowledged a renewal, or a grant,
	// which was therefore rolled back.
	ProblemAcknowledgement Problem = server.ProblemAcknowledgement
	// ProblemFailover: a new primary grants nothing yet; see [Options.SafeFailover].
	ProblemFailover Problem = server.ProblemFailover
)

// ServerError reports a failure caused by the server's state or configuration. The
// call's error also matches [driver.ErrInvalid] if the problem is permanent, and
// [driver.ErrNotApplied] if a retry may succeed; in both cases the call had no effect.
// An unacknowledged renewal matches neither, nor does a call that finds
// [ProblemSameServer] after it has sent its requests.
type ServerError struct {
	Problem Problem
	// Detail explains the problem, or is empty.
	Detail string
	// Err is the client's or the server's error, or nil.
	Err error
}

func (e *ServerError) Error() string {
	return server.Package.Message(string(e.Problem), e.Detail, e.Err)
}

// Unwrap returns Err.
func (e *ServerError) Unwrap() error { return e.Err }

func init() {
	server.PublicError = func(e *server.Error) error {
		return &ServerError{Problem: Problem(e.Problem), Detail: e.Detail, Err: e.Err}
	}
}
