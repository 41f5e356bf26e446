//go:build compat

package compat_test

import (
	"encoding/json"
	"reflect"
	"testing"
)

// recordStores are the servers whose records have a format of dlm's own, and outlive a process.
var recordStores = []string{"mysql", "kubernetes", "postgres", "redis"}

// passRecords has one version leave every kind of grant in a store, such as MySQL's rows
// or Kubernetes' Leases. The other must read, join, renew, release and expire them.
func passRecords(t *testing.T, writer, reader command) {
	acquire := func(c command, args ...string) string {
		return c.output(t, append([]string{"acquire", "--no-wait", "--ttl=1h"}, args...)...)
	}
	writer.output(t, "acquire", "--ttl=1s", "abandoned")
	handles := []string{
		acquire(writer, "--label=nightly-ü", "kept/exclusive"), acquire(writer, "--shared", "kept/shared"), acquire(writer, "--slots=2", "kept/permits"),
		// With a short TTL and a second client, MySQL and Kubernetes store the grant with a cover.
		acquire(writer, "--ttl=5m", "--shared", "kept/shared"),
		acquire(reader, "--shared", "kept/shared"), acquire(reader, "--slots=2", "kept/permits"),
	}
	for _, args := range [][]string{{"kept/exclusive"}, {"kept/shared"}, {"--slots=2", "kept/permits"}} {
		reader.run(t, exitHeld, "", append([]string{"acquire", "--no-wait"}, args...)...)
	}
	if written, read := writer.grants(t), reader.grants(t); len(written) != 3 || !reflect.DeepEqual(written, read) {
		t.Fatalf("%s lists\n%+v\nand %s\n%+v", writer.binary, written, reader.binary, read)
	}
	reader.output(t, "extend", handles[0])
	for _, handle := range handles[:3] {
		reader.output(t, "release", handle)
	}
	for _, handle := range handles[3:] {
		writer.output(t, "release", handle)
	}
	if left := writer.grants(t); len(left) > 0 {
		t.Fatalf("after the releases, %s lists %+v", writer.binary, left)
	}
	reader.output(t, "run", "--wait=1m", "abandoned", "--", "true")
}

// listedKey is a key in the output of ls, without the times that pass.
type listedKey struct {
	Key     string
	Holders []struct{ Owner, Token, Mode string }
}

func (c command) grants(t *testing.T) (keys []listedKey) {
	must(t, json.Unmarshal([]byte(c.output(t, "ls", "--json", "kept/")), &keys))
	return keys
}
