package server

import (
	"crypto/sha1"
	"embed"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
)

//go:embed lua
var lua embed.FS

var (
	cancelScript = NewScript(lua, "cancel")
	// probeScript lacks the clock's code, because it must also run if TIME is denied.
	probeScript = &Script{body: func() string { return readLua(lua, "probe") }, untimed: true}
)

// Script is a Lua program that the server caches under its SHA-1. Its text is put together
// at its first use, so that a program pays nothing at start-up for scripts that it never runs.
type Script struct {
	body        func() string
	untimed     bool // the clock's code does not surround the body
	cancellable bool

	once        sync.Once
	source, sha string // see text
}

// NewScript concatenates the files lua/PART.lua. Its first use panics if one is missing.
func NewScript(files embed.FS, parts ...string) *Script {
	return &Script{body: func() string { return readLua(files, parts...) }}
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
	return &Script{body: func() string { return readLua(lua, "cancellable") + s.body() }, cancellable: true}
}

// text returns the whole program and its SHA-1.
func (s *Script) text() (source, sha string) {
	s.once.Do(func() {
		s.source = s.body()
		if !s.untimed {
			s.source = readLua(lua, "clock") + "local function main()\n" + s.source + "end\n" + readLua(lua, "clock_reply")
		}
		s.sha = fmt.Sprintf("%x", sha1.Sum([]byte(s.source)))
	})
	return s.source, s.sha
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
