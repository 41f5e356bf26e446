package main

import "encoding/binary"

// protocol says how to find the commands in what a client sends. The zero value finds none.
type protocol struct {
	// multiplexed is set if each command is a round trip of its own. Otherwise, one lasts from
	// the client's first byte until the server responds.
	multiplexed bool
	preface     int // bytes before the first message
	headerSize  int
	// parse returns the size of the body that follows a header, and whether it is a command.
	parse func(header []byte) (body int, command bool)
}

// protocols has the protocols by URL scheme. Redis counts its commands itself, including those
// of scripts. A request to Consul or Kubernetes is one round trip.
var protocols = map[string]protocol{
	"etcd": http2,
	"dlm":  http2,
	"mysql": {headerSize: 4, parse: func(h []byte) (int, bool) {
		return int(binary.LittleEndian.Uint32(h) & 0xffffff), true
	}},
	"zk": {multiplexed: true, headerSize: 4, parse: func(h []byte) (int, bool) {
		return int(binary.BigEndian.Uint32(h)), true
	}},
	"postgres": {headerSize: 5, parse: func(h []byte) (int, bool) {
		if h[0] == 0 { // a start-up message has no type, and begins with its length
			return int(binary.BigEndian.Uint32(h)) - 5, false
		}
		return int(binary.BigEndian.Uint32(h[1:])) - 4, h[0] == 'E' || h[0] == 'Q' // Execute, Query
	}},
}

// http2 takes a DATA frame that is not empty for a request.
var http2 = protocol{multiplexed: true, preface: 24, headerSize: 9, parse: func(h []byte) (int, bool) {
	body := int(binary.BigEndian.Uint32(h) >> 8)
	return body, h[3] == 0 && body > 0
}}

// scanner follows the messages of one connection.
type scanner struct {
	protocol
	header []byte // the part of the next header that has arrived
	skip   int    // bytes until that header
}

// scan takes the next part of the stream, and returns how many commands begin in it.
func (s *scanner) scan(data []byte) (commands int64) {
	for s.parse != nil && len(data) > s.skip {
		s.header = append(s.header, data[s.skip])
		data, s.skip = data[s.skip+1:], 0
		if len(s.header) < s.headerSize {
			continue
		}
		body, command := s.parse(s.header)
		s.header, s.skip = s.header[:0], body
		if command {
			commands++
		}
	}
	s.skip -= len(data)
	return commands
}
