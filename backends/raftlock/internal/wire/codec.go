// Package wire is the binary encoding of log entries, snapshots and messages
// between nodes. The encoding is deterministic: equal values give equal bytes.
package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// ErrDamaged reports data that is truncated, malformed or fails its checksum.
var ErrDamaged = errors.New("damaged data")

// Codec encodes or decodes. A type describes its layout once, in a function
// that passes each of its fields to the Codec. Encoding only reads the fields.
type Codec struct {
	buf      []byte
	decoding bool
	err      error
}

// Append appends the encoding of the fields that layout visits.
func Append(buf []byte, layout func(*Codec)) []byte {
	c := Codec{buf: buf}
	layout(&c)
	return c.buf
}

// Decode fills the fields that layout visits, which must be zero. It fails
// unless they use up data exactly.
func Decode(data []byte, layout func(*Codec)) error {
	c := Codec{buf: data, decoding: true}
	layout(&c)
	if len(c.buf) > 0 {
		c.Fail("trailing bytes")
	}
	return c.err
}

// Decoding reports the direction of the Codec.
func (c *Codec) Decoding() bool { return c.decoding }

// Fail makes [Decode] return an error. The first failure is kept.
func (c *Codec) Fail(reason string) {
	if c.err == nil {
		c.err = fmt.Errorf("%w: %s", ErrDamaged, reason)
	}
}

// Int visits an integer, stored as an unsigned varint.
func Int[T ~uint8 | ~int | ~int64 | ~uint64](c *Codec, v *T) {
	if !c.decoding {
		c.buf = binary.AppendUvarint(c.buf, uint64(*v))
		return
	}
	u, n := binary.Uvarint(c.buf)
	if n <= 0 || uint64(T(u)) != u {
		c.Fail("bad integer")
		return
	}
	*v, c.buf = T(u), c.buf[n:]
}

// Bool visits a boolean, stored as 0 or 1.
func Bool(c *Codec, v *bool) {
	var b uint8
	if *v {
		b = 1
	}
	Int(c, &b)
	if c.decoding {
		*v = b != 0
	}
}

// length visits the length of something whose elements take at least one byte.
func (c *Codec) length(n int) int {
	Int(c, &n)
	if c.decoding && (n < 0 || n > len(c.buf)) {
		c.Fail("bad length")
		return 0
	}
	return n
}

// String visits a string, stored as its length and its bytes.
func String[T ~string](c *Codec, v *T) {
	n := c.length(len(*v))
	if c.decoding {
		*v, c.buf = T(c.buf[:n]), c.buf[n:]
	} else {
		c.buf = append(c.buf, *v...)
	}
}

// firstElements is how many elements Slice allocates before it has decoded any.
const firstElements = 256

// Slice visits a slice, stored as its length and its elements.
func Slice[T any](c *Codec, v *[]T, layout func(*T, *Codec)) {
	n := c.length(len(*v))
	for i := range n {
		if c.decoding {
			if c.err != nil {
				return
			}
			if i == cap(*v) { // in steps, because n may be damaged
				*v = append(make([]T, 0, min(n, max(8*i, firstElements))), *v...)
			}
			var zero T
			*v = append(*v, zero)
		}
		layout(&(*v)[i], c)
	}
}

// Optional visits a pointer, stored as a boolean and, unless nil, its target.
func Optional[T any](c *Codec, v **T, layout func(*T, *Codec)) {
	present := *v != nil
	if Bool(c, &present); !present {
		return
	}
	if c.decoding {
		*v = new(T)
	}
	layout(*v, c)
}
