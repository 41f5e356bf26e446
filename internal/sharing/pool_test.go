package sharing_test

import (
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/sharing"
)

// The Python and TypeScript clients test the same values.
func TestPoolFormats(t *testing.T) {
	long := strings.Repeat("p", 490)
	for got, want := range map[string]string{
		sharing.QueueKey("p", []string{"\U0001F600", "\uffee", "ab", "a"}): "p/queue-31e5b41582803ab2",
		sharing.QueueKey(long[1:], []string{"b", "a"}):                     long[1:] + "/queue-8872fa7b26b0c523",
		sharing.QueueKey(long, []string{"a"}):                              long,
		sharing.QueueRole(1):                                               "+pool",
		sharing.QueueRole(2):                                               "+count:2+pool",
		sharing.Rank(time.Unix(1, 0), 255):                                 "+rank:0000000003e8000000ff",
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestOutranked(t *testing.T) {
	own := sharing.Rank(time.Unix(2, 0), 5)
	for tag, want := range map[string]bool{
		"":                               false,
		own:                              false,
		sharing.Rank(time.Unix(1, 0), 9): true,
		sharing.Rank(time.Unix(2, 0), 4): true,
		sharing.Rank(time.Unix(3, 0), 1): false,
	} {
		item := driver.KeyInfo{Waiters: []driver.WaiterInfo{{Owner: "plain/X"}, {Owner: "a/b" + tag + "+item:1/X@client"}}}
		if got := sharing.Outranked(own, &item); got != want {
			t.Errorf("a waiter with the tag %q: got %v", tag, got)
		}
	}
}
