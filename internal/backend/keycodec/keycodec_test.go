package keycodec_test

import (
	"testing"

	"github.com/go-dlm/dlm/internal/backend/keycodec"
)

func TestCodec(t *testing.T) {
	c := keycodec.Codec{Marker: '%', Safe: func(key string, i int) bool { return key[i] == '.' && i > 0 }}
	for key, name := range map[string]string{"aZ9": "aZ9", "..": "%2E.", "a/": "a%2F", "%2F": "%252F", "é\x00": "%C3%A9%00"} {
		if back, ok := c.Unescape(name); c.Escape(key) != name || back != key || !ok {
			t.Errorf("%q escapes to %q; %q unescapes to %q, %v", key, c.Escape(key), name, back, ok)
		}
	}
	for _, name := range []string{"%", "%2", "%2f", "%41", "%ZZ", "a/b"} {
		if key, ok := c.Unescape(name); ok {
			t.Errorf("%q is accepted as %q", name, key)
		}
	}
}
