package server

import (
	"errors"
	"io"
	"net"
	"os"
	"reflect"
	"testing"
)

// drippingConn returns a reply one byte at a time, with a timeout before each.
type drippingConn struct {
	net.Conn
	reply    string
	timedOut bool
}

func (c *drippingConn) Read(p []byte) (int, error) {
	c.timedOut = !c.timedOut
	switch {
	case c.timedOut:
		return 0, os.ErrDeadlineExceeded
	case c.reply == "":
		return 0, io.EOF
	}
	p[0], c.reply = c.reply[0], c.reply[1:]
	return 1, nil
}

func TestDirectReplySurvivesInterruptions(t *testing.T) {
	for _, tt := range []struct {
		reply string
		value any
		err   error
	}{
		{reply: ":-7\r\n", value: int64(-7)},
		{reply: "$4\r\na\r\nb\r\n", value: "a\r\nb"},
		{reply: "*2\r\n:1\r\n*3\r\n$0\r\n\r\n$-1\r\n*0\r\n", value: []any{int64(1), []any{"", nil, []any{}}}},
		{reply: "-NOSCRIPT unknown\r\n", err: scriptError("NOSCRIPT unknown")},
		{reply: "*2\r\n:1\r\n", err: io.EOF},
		{reply: "*9223372036854775807\r\n:1\r\n", err: io.EOF},
		{reply: "$9223372036854775807\r\nab", err: io.EOF},
		{reply: "\r\n", err: errMalformed},
		{reply: "%1\r\n", err: errMalformed},
		{reply: "HTTP/1.1 400 Bad Request\r\n", err: errMalformed},
	} {
		conn := &directConn{Conn: &drippingConn{reply: tt.reply}}
		value, err := conn.receive()
		for errors.Is(err, os.ErrDeadlineExceeded) {
			value, err = conn.receive()
		}
		if !reflect.DeepEqual(value, tt.value) || !errors.Is(err, tt.err) {
			t.Errorf("%q: got %#v, %v; want %#v, %v", tt.reply, value, err, tt.value, tt.err)
		}
	}
}
