package cmd_test

import (
	"strings"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// TestEveryStore has the other stores.
func TestResizeOnRaft(t *testing.T) {
	t.Parallel()
	node := servers.StartDLMCluster(t, 1, servers.DLMConfig{})[0]
	testResize(t, store{url: "dlm://" + node.Addr()})
}

// testResize changes the number of slots of a key that is in use. The change is immediate
// or waits for the holder, depending on the store and the numbers.
func testResize(t *testing.T, s store) {
	if strings.Contains(s.url, "+quorum") || strings.Contains(s.url, "mode=advisory") {
		s.fails(t, 64, "semaphores", "run", "--slots", "4", "--resize", "resize", "true")
		return
	}
	for _, c := range []struct{ from, to string }{{"1", "4"}, {"2", "4"}, {"4", "1"}} {
		key := "resize-" + c.from + "-" + c.to
		old, _ := s.hold(t, key, "--slots", c.from)
		flags := []string{"--slots", c.to, "--resize", "-w", "1m"}
		var resized *process
		if s.sessions || c.from == "1" || c.to == "1" {
			resized = s.queue(t, key, flags...)
			old.let()
			resized.line()
		} else {
			resized, _ = s.hold(t, key, flags...)
			old.let()
		}
		s.fails(t, 64, "is in use with --slots "+c.to+", not 3", "run", "--slots", "3", key, "true")
		resized.let()
	}
	if s.sessions {
		return
	}
	old, _ := s.hold(t, "resize-handle")
	acquire := s.start(t, "acquire", "--slots", "4", "--resize", "resize-handle")
	acquire.says("in use with --slots 1")
	old.let()
	s.run(t, 0, "release", acquire.line())
	acquire.expect(0)
}
