package zklock

import (
	"errors"
	"fmt"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

const pkg storeerr.Package = "zklock"

// Problem classifies a [ServerError].
type Problem string

// The problems that a [ServerError] can have.
const (
	// ProblemAuth: the server does not accept the user.
	ProblemAuth Problem = "authentication"
	// ProblemPermission: the user lacks a permission on the node that the error names.
	ProblemPermission Problem = "permission"
	// ProblemACL: the server does not accept the ACL of new nodes.
	ProblemACL Problem = "ACL"
	// ProblemNotZooKeeper: the server is not ZooKeeper.
	ProblemNotZooKeeper Problem = "not ZooKeeper"
	// ProblemParent: a parent of the locks is ephemeral, so it cannot have children.
	ProblemParent Problem = "ephemeral parent"
	// ProblemToken: the ensemble's zxid exceeds the largest fencing token.
	ProblemToken Problem = "token too large"
	// ProblemQuota: a quota on the number or size of nodes would be exceeded.
	ProblemQuota Problem = "quota exceeded"
	// ProblemFormat: a key has a child node that this version cannot parse.
	ProblemFormat Problem = "unknown format"
	// ProblemCapacity: the backend's sessions have no room for another node.
	ProblemCapacity Problem = "too many locks"
	// ProblemEnsembles: the servers belong to different ensembles.
	ProblemEnsembles Problem = "different ensembles"
)

// ServerError reports a failure caused by the server's configuration. The call had
// no effect. Its error matches [driver.ErrNotApplied] for ProblemNotZooKeeper and
// ProblemQuota. Otherwise an operator must fix the problem, and it matches
// [driver.ErrInvalid].
type ServerError struct {
	Problem Problem
	// Detail explains the problem, or is empty.
	Detail string
	// Err is the client's or the server's error, or nil.
	Err error
}

func (e *ServerError) Error() string { return pkg.Message(string(e.Problem), e.Detail, e.Err) }

// Unwrap returns Err.
func (e *ServerError) Unwrap() error { return e.Err }

// problem returns a permanent ServerError.
func problem(p Problem, err error, detail string) error {
	return storeerr.Refused(&ServerError{Problem: p, Detail: detail, Err: err})
}

// unknownFormat is the error for a node whose name does not parse.
func unknownFormat(path string) error {
	return problem(ProblemFormat, nil, fmt.Sprintf("node %q blocks the key; upgrade dlm, or delete the node if dlm did not create it", path))
}

// errNoReply marks a request whose outcome is unknown.
var errNoReply = errors.New("no reply")

func noReply(cause error) error { return fmt.Errorf("zklock: %w: %w", errNoReply, cause) }

func ignoreNoNode(err error) error {
	if errors.Is(err, zk.ErrNoNode) {
		return nil
	}
	return err
}

// rejected reports whether the server refused a request, which then had no effect.
func rejected(err error) bool {
	for _, known := range []error{
		zk.ErrNoNode, zk.ErrNoAuth, zk.ErrBadVersion, zk.ErrNoChildrenForEphemerals, zk.ErrNodeExists,
		zk.ErrNotEmpty, zk.ErrInvalidACL, zk.ErrAuthFailed, zk.ErrBadArguments,
	} {
		if errors.Is(err, known) {
			return true
		}
	}
	return overQuota(err) || loginRequired(err)
}

// overQuota matches QuotaExceeded, for which the client has no error value.
func overQuota(err error) bool { return err != nil && err.Error() == "unknown error: -125" }

// After these error codes, the server closes the connection.
const (
	codeAuthFailed    = -115
	codeLoginRequired = -124 // the client has no error value for it
)

// withRefusal adds the likely cause to the error of a request without a response.
func (b *Backend) withRefusal(err error) error {
	if b.loginRefused.Load() {
		return fmt.Errorf("%w (the server closes the connection because authentication is missing or refused)", err)
	}
	return err
}

func loginRequired(err error) bool {
	return err != nil && err.Error() == fmt.Sprint("unknown error: ", codeLoginRequired)
}

// classify converts the client's error for a request on path.
func classify(err error, path string) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, zk.ErrNoAuth):
		return problem(ProblemPermission, err, path+" (check the user and password; the user needs CREATE, DELETE, READ and WRITE)")
	case loginRequired(err):
		return problem(ProblemAuth, nil, "the server requires it; give a user and a password for the digest scheme (SASL is not supported)")
	case errors.Is(err, zk.ErrAuthFailed):
		return problem(ProblemAuth, err, "")
	case errors.Is(err, zk.ErrInvalidACL):
		return problem(ProblemACL, err, path)
	case errors.Is(err, zk.ErrNoChildrenForEphemerals):
		return problem(ProblemParent, err, path)
	case overQuota(err):
		return storeerr.NotApplied(&ServerError{Problem: ProblemQuota, Detail: path})
	case errors.Is(err, zk.ErrConnectionClosed):
		err = &driver.UnreachableError{Err: err}
	case errors.Is(err, zk.ErrNoServer):
		return fmt.Errorf("%w: zklock: %w", driver.ErrNotApplied, &driver.UnreachableError{Err: err})
	case rejected(err):
		return fmt.Errorf("%w: zklock: %w", driver.ErrNotApplied, err)
	}
	// The connection broke, or the session ended, with the request in flight.
	return noReply(err)
}
