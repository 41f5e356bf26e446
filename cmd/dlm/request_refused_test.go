package main

import (
	"errors"
	"strings"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/driver"
)

func TestWaiterSaysOnceThatItIsRefused(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, h *virtualHost) {
		acquire(t, h.other, "k", nil)
		h.run("--wait 50s")
		h.sleepUntil(sec)
		h.fail(&driver.RefusedError{Err: errors.New("unknown bearer token")})
		h.sleepUntil(20 * sec)
		if text := h.stderr.String(); strings.Count(text, "refuses this client's credentials") != 1 || !strings.Contains(text, "unknown bearer token") {
			t.Errorf("got %q", text)
		}
		h.signal(syscall.SIGTERM)
		h.sleepUntil(100 * sec)
	})
}
