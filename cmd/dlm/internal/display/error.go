package display

import (
	"context"
	"errors"
	"regexp"
	"strings"

	"github.com/go-dlm/dlm"
)

// libraryPrefix matches the parts of an error chain that only name a Go package
// or an error class.
var libraryPrefix = regexp.MustCompile(`\b(dlm: (invalid argument: |request not applied: )?|(pg|sqlite)journal: |(redis|pg|mysql|etcd|consul|kube|zk|sqlite)lock: )`)

// ttlAboveLimit matches the Redis backends' refusal of a TTL, which names a Go option.
var ttlAboveLimit = regexp.MustCompile(`\bttl is (\S+), must be at most \w*Options\.MaxTTL[^,]*, (\S+)`)

// PlainError returns the text of a library error for an operator.
func PlainError(err error) string {
	if op, ok := errors.AsType[*dlm.Error](err); ok {
		err = op.Err
	}
	text := libraryPrefix.ReplaceAllString(err.Error(), "")
	text = ttlAboveLimit.ReplaceAllString(text, "the TTL is $1, must be at most $2; lower --ttl, or raise max_ttl in the URL of every client")
	return strings.ReplaceAll(text, context.DeadlineExceeded.Error(), "timed out")
}
