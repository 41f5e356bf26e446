package server

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"
)

// maxDirectReply is far above the size of a reply for one lock.
const maxDirectReply = 1 << 20

var (
	errIncomplete = errors.New("the reply is incomplete")
	errMalformed  = errors.New("the reply is malformed")
)

// directConn speaks RESP2, one command at a time. go-redis's reader is internal, and could not
// go on after an interruption.
type directConn struct {
	net.Conn
	buffer []byte // the command while it is written, and then as much of its reply as has arrived
	used   time.Time
}

// send writes a command whose arguments are strings and numbers.
func (c *directConn) send(args []any) error {
	command := appendLength(c.buffer[:0], '*', len(args))
	for _, arg := range args {
		text, ok := arg.(string)
		if !ok {
			text = fmt.Sprint(arg)
		}
		command = appendLength(command, '$', len(text))
		command = append(append(command, text...), "\r\n"...)
	}
	c.buffer = command[:0]
	_, err := c.Write(command)
	return err
}

func appendLength(command []byte, kind byte, n int) []byte {
	return append(strconv.AppendInt(append(command, kind), int64(n), 10), "\r\n"...)
}

// receive returns the reply as go-redis would. After a timeout it can be called again.
func (c *directConn) receive() (any, error) {
	for len(c.buffer) < maxDirectReply {
		value, rest, err := parseReply(c.buffer)
		refusal, refused := value.(scriptError)
		switch {
		case errors.Is(err, errIncomplete):
		case err != nil || len(rest) > 0:
			return nil, errMalformed
		case refused:
			return nil, refusal
		default:
			return value, nil
		}
		c.buffer = slices.Grow(c.buffer, 512)
		n, err := c.Read(c.buffer[len(c.buffer):cap(c.buffer)])
		c.buffer = c.buffer[:len(c.buffer)+n]
		if n == 0 && err != nil {
			return nil, err
		}
	}
	return nil, errMalformed
}

// parseReply parses the value at the start of data.
func parseReply(data []byte) (value any, rest []byte, err error) {
	line, rest, complete := bytes.Cut(data, []byte("\r\n"))
	if !complete {
		return nil, nil, errIncomplete
	}
	if text, refused := bytes.CutPrefix(line, []byte("-")); refused {
		return scriptError(text), rest, nil
	}
	n, err := strconv.ParseInt(string(line[min(1, len(line)):]), 10, 64)
	switch {
	case err != nil:
		return nil, nil, errMalformed
	case line[0] == ':':
		return n, rest, nil
	case line[0] != '$' && line[0] != '*':
		return nil, nil, errMalformed
	case n < 0:
		return nil, rest, nil
	case n > int64(len(rest))-2 && line[0] == '$', n > int64(len(rest)):
		return nil, nil, errIncomplete
	case line[0] == '$':
		return string(rest[:n]), rest[n+2:], nil
	}
	list := make([]any, n)
	for i := range list {
		list[i], rest, err = parseReply(rest)
		if err != nil {
			return nil, nil, err
		}
	}
	return list, rest, nil
}
