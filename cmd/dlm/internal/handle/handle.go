// Package handle defines the text that dlm acquire prints, and that later steps pass to
// dlm check, dlm extend and dlm release.
package handle

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/sharing"
)

// prefix marks a handle that says more than a [dlm.Handle] can.
const prefix = "dlm2."

// Handle identifies the locks of one dlm acquire.
type Handle struct {
	// Locks has one lock, or the items of a pool in the order of the caller's list.
	Locks []dlm.Handle `json:"l"`
	// Pool is the name of the pool, if the locks are items.
	Pool string `json:"p,omitempty"`
	// Socket is the path at which the locks' keeper listens, if they are renewed in the background.
	Socket string `json:"s,omitempty"`
}

// String encodes the handle as one word. A single lock without a keeper has the form of
// [dlm.Handle.String], so that programs can use it too.
func (h Handle) String() string {
	if h.Pool == "" && h.Socket == "" {
		return h.Locks[0].String()
	}
	data, _ := json.Marshal(h) // cannot fail for strings and integers
	return prefix + base64.RawURLEncoding.EncodeToString(data)
}

// Parse decodes the result of [Handle.String]. It ignores surrounding whitespace.
func Parse(text string) (Handle, error) {
	encoded, ok := strings.CutPrefix(strings.TrimSpace(text), prefix)
	if !ok {
		lock, err := dlm.ParseHandle(text)
		return Handle{Locks: []dlm.Handle{lock}}, err
	}
	var h Handle
	data, err := base64.RawURLEncoding.DecodeString(encoded)
	if err != nil || json.Unmarshal(data, &h) != nil || len(h.Locks) == 0 || slices.ContainsFunc(h.Locks, incomplete) {
		return Handle{}, errors.New("malformed or truncated lock handle")
	}
	return h, nil
}

func incomplete(lock dlm.Handle) bool {
	_, err := dlm.ParseHandle(lock.String())
	return err != nil
}

// Keys returns the key of each lock.
func (h Handle) Keys() []string {
	var keys []string
	for _, lock := range h.Locks {
		keys = append(keys, lock.Key)
	}
	return keys
}

// Items returns the item of each lock, or nil if there is no pool.
func (h Handle) Items() []string {
	if h.Pool == "" {
		return nil
	}
	var items []string
	for _, key := range h.Keys() {
		items = append(items, strings.TrimPrefix(key, sharing.ItemKey(h.Pool, "")))
	}
	return items
}

// Tokens returns the fencing token of each lock, in decimal.
func (h Handle) Tokens() []string {
	var tokens []string
	for _, lock := range h.Locks {
		tokens = append(tokens, strconv.FormatInt(lock.Token, 10))
	}
	return tokens
}
