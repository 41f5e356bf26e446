//go:build !no_serve

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

func TestUIRecordsAndShowsForcedRelease(t *testing.T) {
	t.Parallel()
	h := newHome(t)
	var lock handleJSON
	if err := json.Unmarshal([]byte(h.ok("acquire", "--json", "--ttl=1h", "k")), &lock); err != nil {
		t.Fatal(err)
	}
	ui := h.start("ui", "--listen=127.0.0.1:0", "--allow-force", "--connect-timeout=1m")
	api := regexp.MustCompile(`http://\S+`).FindString(ui.says("msg=dashboard")) + "api/"
	request := func(method, path, body string) string {
		req, err := http.NewRequestWithContext(t.Context(), method, api+path, strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Content-Type", "application/json")
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		text, err := io.ReadAll(res.Body)
		if err != nil || res.StatusCode != http.StatusOK {
			t.Fatalf("%s: %s, %v: %s", path, res.Status, err, text)
		}
		return string(text)
	}
	request(http.MethodPost, "release", fmt.Sprintf(`{"key":"k","token":%q}`, lock.Token))
	h.await("forced", "k")
	if page := request(http.MethodGet, "history?key=k", ""); !strings.Contains(page, "127.0.0.1 (dashboard)") {
		t.Errorf("the dashboard shows %s", page)
	}
	ui.signal(syscall.SIGTERM)
	ui.expect(0)
}
