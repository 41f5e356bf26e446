// Package keycodec escapes keys for stores that restrict their names.
package keycodec

import (
	"strconv"
	"strings"
)

const hexDigits = "0123456789ABCDEF"

// Codec writes each unsafe byte as a marker and two upper-case hex digits.
type Codec struct {
	Marker byte
	// Safe reports whether key[i] is stored as it is. ASCII letters and digits
	// always are, and the marker never is.
	Safe func(key string, i int) bool
}

// Escape returns the stored name of a key.
func (c Codec) Escape(key string) string {
	var name strings.Builder
	name.Grow(len(key))
	for i := range len(key) {
		if b := key[i]; b != c.Marker && (alphanumeric(b) || c.Safe(key, i)) {
			name.WriteByte(b)
		} else {
			name.Write([]byte{c.Marker, hexDigits[b>>4], hexDigits[b&15]})
		}
	}
	return name.String()
}

// Unescape reverses Escape. It rejects names that Escape does not produce, so
// no two names stand for the same key.
func (c Codec) Unescape(name string) (key string, ok bool) {
	var decoded strings.Builder
	decoded.Grow(len(name))
	for i := 0; i < len(name); i++ {
		b := name[i]
		if b == c.Marker && i+2 < len(name) {
			value, err := strconv.ParseUint(name[i+1:i+3], 16, 8)
			if err != nil {
				return "", false
			}
			b = byte(value)
			i += 2
		}
		decoded.WriteByte(b)
	}
	return decoded.String(), c.Escape(decoded.String()) == name
}

func alphanumeric(b byte) bool {
	return 'a' <= b && b <= 'z' || 'A' <= b && b <= 'Z' || '0' <= b && b <= '9'
}
