package pgsql

import (
	"cmp"
	"encoding/hex"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Row is a result row in text format. NULL is nil.
type Row = [][]byte

// Scanner reads the cells of a row from left to right.
type Scanner struct {
	Row Row
	// Err is the first failure.
	Err error
}

// One returns a scanner for a result that must have exactly one row.
func One(rows []Row, err error) *Scanner {
	if err != nil || len(rows) != 1 {
		return &Scanner{Err: cmp.Or(err, ErrUnexpected)}
	}
	return &Scanner{Row: rows[0]}
}

// Collect converts each row with scan.
func Collect[T any](rows []Row, scan func(*Scanner) T) ([]T, error) {
	var list []T
	for _, row := range rows {
		s := &Scanner{Row: row}
		list = append(list, scan(s))
		if s.Err != nil {
			return nil, s.Err
		}
	}
	return list, nil
}

func (s *Scanner) require(ok bool) bool {
	if !ok && s.Err == nil {
		s.Err = ErrUnexpected
	}
	return ok
}

// Text reads a string. NULL is empty.
func (s *Scanner) Text() string {
	if !s.require(len(s.Row) > 0) {
		return ""
	}
	cell := s.Row[0]
	s.Row = s.Row[1:]
	return string(cell)
}

// Int reads a number. NULL is 0.
func (s *Scanner) Int() int64 {
	n, err := strconv.ParseInt(cmp.Or(s.Text(), "0"), 10, 64)
	s.require(err == nil)
	return n
}

// Index reads a 1-based position in a list of n > 0 items. It always returns a valid index.
func (s *Scanner) Index(n int) int {
	place := s.Int()
	if !s.require(place >= 1 && place <= int64(n)) {
		return 0
	}
	return int(place - 1)
}

// Bool reads a boolean or an on/off setting.
func (s *Scanner) Bool() bool { return slices.Contains([]string{"t", "true", "on"}, s.Text()) }

// Micros reads a duration. A negative one, after the clock was set back, is 0.
func (s *Scanner) Micros() time.Duration { return time.Duration(max(s.Int(), 0)) * time.Microsecond }

// Hex reads a key or an owner.
func (s *Scanner) Hex() string {
	text, err := hex.DecodeString(s.Text())
	s.require(err == nil)
	return string(text)
}

// Split returns a scanner for the items of a list.
func Split(list, separator string) *Scanner {
	return &Scanner{Row: Values(strings.Split(list, separator))}
}
