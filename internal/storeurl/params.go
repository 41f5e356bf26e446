package storeurl

import (
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/go-dlm/dlm/internal/backend/tokenoffset"
	"github.com/go-dlm/dlm/internal/setting"
)

// Check records err unless an error is already recorded.
func (u *URL) Check(err error) {
	if u.err == nil {
		u.err = err
	}
}

// Failf records a new error.
func (u *URL) Failf(format string, args ...any) { u.Check(fmt.Errorf(format, args...)) }

// Err returns the first recorded error.
func (u *URL) Err() error {
	if u.err != nil && u.strayAt() {
		return errStrayAt // the recorded error may quote part of a password
	}
	return u.err
}

// Finish rejects parameters that were not taken and returns the first error.
func (u *URL) Finish() error {
	for _, name := range slices.Sorted(maps.Keys(u.Params)) {
		u.Failf("unknown parameter %q", name)
	}
	return u.Err()
}

// Take removes a parameter and reports whether it was present.
func (u *URL) Take(name string) (string, bool) {
	list, ok := u.Params[name]
	if !ok {
		return "", false
	}
	delete(u.Params, name)
	if len(list) > 1 {
		u.Failf("parameter %s is given %d times", name, len(list))
	}
	return list[0], true
}

// Bool takes a boolean parameter. It returns false if the parameter is absent.
func (u *URL) Bool(name string) bool {
	text, ok := u.Take(name)
	value, err := strconv.ParseBool(text)
	if ok && err != nil {
		u.Failf("parameter %s is %q, must be true or false", name, text)
	}
	return value
}

// Duration takes a duration parameter. It returns 0 if the parameter is absent.
func (u *URL) Duration(name string, least, most time.Duration) time.Duration {
	return bounded(u, name, "a duration such as 10s", setting.ParseDuration, least, most)
}

// ExpandPath expands ~ and variables in the path that a parameter or a variable gives.
func (u *URL) ExpandPath(source, path string) string {
	expanded, err := setting.Path(path, u.env)
	if err != nil {
		u.failFile(source, err)
	}
	return expanded
}

// Int takes an integer parameter. It returns 0 if the parameter is absent.
func (u *URL) Int(name string, least, most int) int {
	return bounded(u, name, "a number", strconv.Atoi, least, most)
}

// TokenOffset takes the parameter token_offset. It returns 0 if the parameter is absent.
func (u *URL) TokenOffset() int64 {
	parse := func(text string) (int64, error) { return strconv.ParseInt(text, 10, 64) }
	return bounded(u, "token_offset", "a whole number of up to 16 digits", parse, 0, tokenoffset.Max)
}

func bounded[T int | int64 | time.Duration](u *URL, name, kind string, parse func(string) (T, error), least, most T) T {
	text, ok := u.Take(name)
	if !ok {
		return 0
	}
	value, err := parse(text)
	switch {
	case err != nil:
		u.Failf("parameter %s is %q, must be %s", name, text, kind)
	case value < least || value > most:
		u.Failf("parameter %s is %v, must be between %v and %v", name, value, least, most)
	}
	return value
}
