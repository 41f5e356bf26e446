package server

import (
	"crypto/sha1"
	"embed"
	"fmt"
	"strings"
	"time"

	"github.com/go-dlm/dlm/driver"
)

//go:embed lua
var lua embed.FS

var (
	cancelScript = NewScript(lua, "cancel")
	// probeScript lacks the clock's code, because it must also run if TIME is denied.
	probeScript = scriptOf(readLua(lua, "probe"))
)

// Script is a Lua program that the server caches under its SHA-1.
type Script struct {
	body        string
	source, sha string // of the body with the clock's code around it
	cancellable bool
	merged      *Script // nil unless the script is mergeable
}

// NewScript concatenates the files lua/PART.lua. It panics if one is missing.
func NewScript(files embed.FS, parts ...string) *Script {
	return newScript(readLua(files, parts...), false)
}

func readLua(files embed.FS, parts ...string) string {
	var source strings.Builder
	for _, part := range parts {
		text, err := files.ReadFile("lua/" + part + ".lua")
		if err != nil {
			panic(err)
		}
		source.Write(text)
	}
	return source.String()
}

// Cancellable returns the script with a check for cancelled requests before it. Every
// script that can create a grant or a ticket needs it.
func (s *Script) Cancellable() *Script {
	return newScript(readLua(lua, "cancellable")+s.body, true)
}

func newScript(body string, cancellable bool) *Script {
	s := scriptOf(readLua(lua, "clock") + "local function main()\n" + body + "end\n" + readLua(lua, "clock_reply"))
	s.body, s.cancellable = body, cancellable
	return s
}

func scriptOf(source string) *Script {
	return &Script{source: source, sha: fmt.Sprintf("%x", sha1.Sum([]byte(source)))}
}

// Micros converts a script argument. It rounds up, so that no lease is shorter than promised.
func Micros(d time.Duration) int64 { return (d + time.Microsecond - 1).Microseconds() }

// TicketLifetime is how many microseconds a ticket lasts without a refresh, or 0 if the
// request wants none.
func TicketLifetime(req driver.Request, livenessWindow time.Duration) int64 {
	if !req.Enqueue {
		return 0
	}
	return Micros(livenessWindow / 4 * 3)
}

// Retention is how many milliseconds a record outlives its grants. It also covers
// expired tickets that still have their position.
func Retention(keepTokens, livenessWindow time.Duration) int64 {
	return max(keepTokens, 2*livenessWindow).Milliseconds()
}
