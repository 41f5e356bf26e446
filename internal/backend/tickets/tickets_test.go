package tickets

import (
	"testing"

	"github.com/go-dlm/dlm/driver"
)

func TestHolders(t *testing.T) {
	kinds := map[rune]Kind{'w': {Limit: 1}, 'r': {Mode: driver.Shared, Limit: 1}, '2': {Limit: 2}, '3': {Limit: 3}, '?': {}}
	for text, want := range map[string]int{"": 0, "ww": 1, "wr": 1, "rrwr": 2, "222": 2, "33": 2, "323": 1, "?r": 1, "??": 1, "r?r": 1} {
		var queue []Kind
		for _, letter := range text {
			queue = append(queue, kinds[letter])
		}
		if got := Holders(queue); got != want {
			t.Errorf("queue %q has %d holders, want %d", text, got, want)
		}
	}
}
