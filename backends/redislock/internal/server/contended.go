package server

import (
	"hash/maphash"
	"sync/atomic"
	"time"
)

// contendedFor is how long a record's calls are not merged after one was declined.
const contendedFor = time.Second

var contendedSeed = maphash.MakeSeed()

// contendedSet holds the records for which a plain script would only waste a round trip. It is
// a hint: records share its entries, and a wrong answer costs nothing but time. It is safe for
// concurrent use.
type contendedSet [1024]atomic.Pointer[time.Time]

func (s *contendedSet) entry(record string) *atomic.Pointer[time.Time] {
	return &s[maphash.String(contendedSeed, record)%uint64(len(s))]
}

func (s *contendedSet) add(record string) { s.entry(record).Store(new(time.Now())) }

func (s *contendedSet) has(record string) bool {
	since := s.entry(record).Load()
	return since != nil && time.Since(*since) < contendedFor
}
