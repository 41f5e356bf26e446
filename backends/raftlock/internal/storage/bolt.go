package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/fnv"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.etcd.io/bbolt"
)

// ErrInUse reports that a running node has locked the directory.
var ErrInUse = errors.New("it is in use by another node")

// openBolt opens and locks a bbolt file.
func openBolt(path string, readOnly bool) (*bbolt.DB, error) {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: 500 * time.Millisecond, ReadOnly: readOnly})
	if errors.Is(err, bbolt.ErrTimeout) {
		err = ErrInUse
	}
	return db, err
}

// The layout of a bbolt file. Its first two pages are the headers of the last two
// transactions. The offsets are within a page.
const (
	boltFlagsOffset    = 8
	boltCountOffset    = 10
	boltOverflowOffset = 12
	boltBodyOffset     = 16
	boltPageSizeOffset = 24
	boltRootOffset     = 32
	boltFreelistOffset = 48
	boltPagesOffset    = 56
	boltTxOffset       = 64
	boltSumOffset      = 72
	boltHeaderSize     = 80
	boltElementSize    = 16
	boltBucketSize     = 16

	boltLeafPage     = 0x02
	boltFreelistPage = 0x10
)

var native = binary.NativeEndian

// bucket maps keys to values.
type bucket map[string][]byte

// readBolt returns the buckets of a small bbolt file, and takes no lock. A missing
// or empty file has none.
//
// bbolt itself cannot be given a damaged file. It follows offsets unchecked. With
// one bad header it silently returns to the previous transaction, and the node
// would forget its cluster or its vote.
func readBolt(path string) (buckets map[string]bucket, err error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) || err == nil && len(data) == 0 {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	name := filepath.Base(path)
	defer recoverDamage(&err, name) // an offset is out of range
	if buckets, err = parseBolt(slices.Clip(data)); err != nil {
		return nil, damagedf("%s %v", name, err)
	}
	return buckets, nil
}

// boltFile is the content of a file. Each of our buckets fits one leaf.
type boltFile struct {
	data     []byte
	pageSize uint64
	seen     map[uint64]bool // each page has one use
}

var errBoltPage = errors.New("has a malformed page")

func parseBolt(data []byte) (map[string]bucket, error) {
	header, err := latestBoltHeader(data)
	if err != nil {
		return nil, err
	}
	f := boltFile{pageSize: uint64(native.Uint32(header[boltPageSizeOffset:])), seen: map[uint64]bool{0: true, 1: true}}
	size := f.pageSize * native.Uint64(header[boltPagesOffset:])
	if uint64(len(data)) < size {
		return nil, errors.New("is truncated")
	}
	f.data = data[:size:size]
	root, err := parseLeaf(f.page(native.Uint64(header[boltRootOffset:])), 1)
	if err != nil {
		return nil, err
	}
	buckets := make(map[string]bucket)
	for name, value := range root {
		leaf := value[boltBucketSize:] // a small bucket has no page of its own
		if id := native.Uint64(value); id != 0 {
			leaf = f.page(id)
		}
		if buckets[name], err = parseLeaf(leaf, 0); err != nil {
			return nil, err
		}
	}
	return buckets, f.checkFreelist(f.page(native.Uint64(header[boltFreelistOffset:])))
}

func latestBoltHeader(data []byte) ([]byte, error) {
	if isBoltHeader(data) {
		if second := data[min(int(native.Uint32(data[boltPageSizeOffset:])), len(data)):]; isBoltHeader(second) {
			if native.Uint64(second[boltTxOffset:]) > native.Uint64(data[boltTxOffset:]) {
				return second, nil
			}
			return data, nil
		}
	}
	return nil, errors.New("has a wrong checksum")
}

func isBoltHeader(page []byte) bool {
	if len(page) < boltHeaderSize {
		return false
	}
	sum := fnv.New64a()
	sum.Write(page[boltBodyOffset:boltSumOffset])
	return sum.Sum64() == native.Uint64(page[boltSumOffset:])
}

// claim reports whether a page exists and had no use yet.
func (f boltFile) claim(id uint64) bool {
	if f.seen[id] || id >= uint64(len(f.data))/f.pageSize {
		return false
	}
	f.seen[id] = true
	return true
}

// page returns a page with those that it overflows into, or nil.
func (f boltFile) page(id uint64) []byte {
	if !f.claim(id) || native.Uint64(f.data[id*f.pageSize:]) != id {
		return nil
	}
	end := id + 1
	for range native.Uint32(f.data[id*f.pageSize+boltOverflowOffset:]) {
		if !f.claim(end) {
			return nil
		}
		end++
	}
	return slices.Clip(f.data[id*f.pageSize : end*f.pageSize])
}

// parseLeaf requires the keys and values to follow the elements without gaps, as
// bbolt writes them. The flags of an element are 1 for a bucket, and otherwise 0.
func parseLeaf(page []byte, flags uint32) (bucket, error) {
	if len(page) < boltBodyOffset || native.Uint16(page[boltFlagsOffset:]) != boltLeafPage {
		return nil, errBoltPage
	}
	count, pairs := uint32(native.Uint16(page[boltCountOffset:])), make(bucket)
	next, previous := boltBodyOffset+count*boltElementSize, ""
	for i := range count {
		at := boltBodyOffset + i*boltElementSize
		keyEnd := next + native.Uint32(page[at+8:])
		end := keyEnd + native.Uint32(page[at+12:])
		key := string(page[next:keyEnd])
		if native.Uint32(page[at:]) != flags || at+native.Uint32(page[at+4:]) != next || key <= previous {
			return nil, errBoltPage
		}
		pairs[key], next, previous = page[keyEnd:end:end], end, key
	}
	if count == 0 && len(bytes.Trim(page[next:], "\x00")) > 0 {
		return nil, errBoltPage
	}
	return pairs, nil
}

func (f boltFile) checkFreelist(page []byte) error {
	if page == nil || native.Uint16(page[boltFlagsOffset:]) != boltFreelistPage {
		return errBoltPage
	}
	for i := range int(native.Uint16(page[boltCountOffset:])) {
		if !f.claim(native.Uint64(page[boltBodyOffset+8*i:])) {
			return errBoltPage
		}
	}
	return nil
}
