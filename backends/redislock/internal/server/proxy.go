package server

import (
	"bufio"
	"context"
	"errors"
	"io"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/internal/backend/connerr"
)

const (
	proxyTestTimeout = time.Second
	rawPing          = "*1\r\n$4\r\nPING\r\n"
)

var errClosingProxy = errors.New("the address is a proxy, such as twemproxy (nutcracker), that closes the connection on HELLO " +
	"and other commands that it does not support; connect to the Redis server directly")

// explainClosed replaces the error of a closed connection if a proxy is the cause.
func (c *Conn) explainClosed(ctx context.Context, err error) error {
	if connerr.ClosedByPeer(err) && c.Addr() != "" && closesOnHello(ctx, c.Single.Options()) {
		return Permanent(ProblemNotRedis, errClosingProxy, "")
	}
	return err
}

// closesOnHello reports whether a server responds to PING and then closes the connection
// on HELLO, with which go-redis begins every connection. It sends no credentials.
func closesOnHello(ctx context.Context, o *redis.Options) bool {
	ctx, cancel := context.WithTimeout(ctx, proxyTestTimeout)
	defer cancel()
	conn, err := o.Dialer(ctx, o.Network, o.Addr)
	if err != nil {
		return false
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	replies := bufio.NewReader(conn)
	send := func(command string) (string, error) {
		if _, err := io.WriteString(conn, command); err != nil {
			return "", err
		}
		line, err := replies.ReadSlice('\n')
		return string(line), err
	}
	if reply, _ := send(rawPing); !startsWith(reply, "+PONG", "-NOAUTH") {
		return false
	}
	_, err = send("*2\r\n$5\r\nHELLO\r\n$1\r\n2\r\n")
	return connerr.ClosedByPeer(err)
}
