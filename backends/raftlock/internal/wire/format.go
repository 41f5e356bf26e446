package wire

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
)

// ErrVersion reports intact data in a format version that this build lacks.
var ErrVersion = errors.New("unknown format version")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksum returns the CRC-32C of the concatenated parts, in big-endian order.
func Checksum(parts ...[]byte) []byte {
	var sum uint32
	for _, part := range parts {
		sum = crc32.Update(sum, castagnoli, part)
	}
	return binary.BigEndian.AppendUint32(nil, sum)
}

// Format is an envelope: magic, version byte, body, and a checksum of the three.
type Format struct {
	Name    string // for errors
	Magic   string
	Version uint8
	// Oldest, if not zero, is an earlier version from which on all have this layout.
	Oldest uint8
}

// Encode returns an envelope with the fields that layout visits.
func (f Format) Encode(layout func(*Codec)) []byte { return f.EncodeSized(256, layout) }

// EncodeSized is Encode with an estimate of the result's size.
func (f Format) EncodeSized(size int, layout func(*Codec)) []byte {
	buf := append(make([]byte, 0, size), f.Magic...)
	buf = Append(append(buf, f.Version), layout)
	return append(buf, Checksum(buf)...)
}

// Decode verifies an envelope and fills the fields that layout visits.
func (f Format) Decode(data []byte, layout func(*Codec)) error {
	start, end := len(f.Magic)+1, len(data)-crc32.Size
	switch {
	case end < start || !bytes.HasPrefix(data, []byte(f.Magic)):
		return fmt.Errorf("%w: not a %s", ErrDamaged, f.Name)
	case !bytes.Equal(Checksum(data[:end]), data[end:]):
		return fmt.Errorf("%w: %s has a wrong checksum", ErrDamaged, f.Name)
	case data[start-1] > f.Version || data[start-1] < cmp.Or(f.Oldest, f.Version):
		return fmt.Errorf("%w: %s has version %d and this build reads version %d; upgrade dlm",
			ErrVersion, f.Name, data[start-1], f.Version)
	}
	if err := Decode(data[start:end], layout); err != nil {
		return fmt.Errorf("%s: %w", f.Name, err)
	}
	return nil
}

const frameHeaderSize = 4

// Frame prefixes a payload with its length.
func Frame(payload []byte) []byte {
	buf := make([]byte, 0, frameHeaderSize+len(payload))
	return append(binary.BigEndian.AppendUint32(buf, uint32(len(payload))), payload...)
}

// ReadFrame returns the payload of the next frame, which may have up to limit
// bytes. It reads nothing beyond the frame.
func ReadFrame(r io.Reader, limit uint32) ([]byte, error) {
	var header [frameHeaderSize]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(header[:])
	if size > limit {
		return nil, fmt.Errorf("%w: message of %d bytes exceeds the limit of %d", ErrDamaged, size, limit)
	}
	payload := make([]byte, size)
	_, err := io.ReadFull(r, payload)
	return payload, err
}
