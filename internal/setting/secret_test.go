package setting_test

import (
	"os"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/internal/setting"
)

func TestOnlyPathsAreQuoted(t *testing.T) {
	const key = "-----BEGIN PRIVATE KEY-----\nS3CRET\n-----END PRIVATE KEY-----"
	env := func(name string) (string, bool) { return map[string]string{"KEY": key}[name], true }
	for value, shown := range map[string]bool{
		key: false, "$KEY": false, "/etc/" + key: false, "LS0tLS1CRUdJTiS3CRET": false, strings.Repeat("S3CRET", 99): false,
		"S3CRET": false, "a/S3CRET+b==": false, "/Zq/S3CRET": false, "a.S3CRET.b": false, "S3CRET$x": false, "~S3CRET": false,
		"redis://:S3CRET@host/0": false,

		"/missing/token": true, "./Missing": true, "missing.token": true, t.TempDir() + "/Missing": true, "$UNSET/a": true, "~/a": true,
	} {
		path, err := setting.SecretPath(value, env)
		if err == nil {
			_, err = os.ReadFile(path)
		}
		text := setting.HideSecret(err).Error()
		if strings.Contains(text, value) != shown || strings.Contains(text, "is needed") == shown || strings.Contains(text, "S3CRET") {
			t.Errorf("%q: got %s", value, text)
		}
	}
}
