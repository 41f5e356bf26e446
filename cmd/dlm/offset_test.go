package main

import (
	"strconv"
	"strings"
	"testing"
)

func TestTokenOffsetInEnvironmentAndHistory(t *testing.T) {
	t.Parallel()
	const offset = 4_000_000_000_000_000
	h, store := home{t: t, dir: t.TempDir()}, "--backend=sqlite://?token_offset="+strconv.Itoa(offset)
	p := h.start("run", store, "k", "--", "printenv", "DLM_TOKEN")
	p.expect(0)
	token, err := strconv.ParseInt(strings.TrimSpace(p.stdout.String()), 10, 64)
	if err != nil || token <= offset {
		t.Fatalf("DLM_TOKEN is %q, want a number above %d", &p.stdout, offset)
	}
	if holds := h.holds(store, "k"); len(holds) != 1 || holds[0].Token != strconv.FormatInt(token, 10) {
		t.Errorf("the history is %+v, want one hold with the token %d", holds, token)
	}
}
