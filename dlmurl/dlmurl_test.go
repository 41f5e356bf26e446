package dlmurl_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/memlock"
)

// The test's parser reports the text it was given as the store's file.
func init() {
	dlmurl.Register(func(url string, _ dlmurl.Env) (*dlmurl.Store, error) {
		return &dlmurl.Store{File: url, Open: func(context.Context) (driver.Backend, error) {
			return memlock.New(memlock.NewStore(), nil)
		}}, nil
	}, "sqlite", "etcd", "postgres")
}

func TestParseNormalizes(t *testing.T) {
	t.Chdir("/")
	t.Setenv("HOME", "/home/u")
	for text, want := range map[string]string{
		"sqlite:///x/l.db ":           "sqlite:///x/l.db",
		"\ufeffETCD://h/App\r\n":      "etcd://h/App",
		` "postgres://h/d?prefix=a "`: "postgres://h/d?prefix=a",
		"'etcd://h/app'\u00a0":        "etcd://h/app",
		"“etcd://h/app%20”":           "etcd://h/app%20",
		"host=h password='a b'":       "host=h password='a b'",
		"/x/100% #1":                  "sqlite:///x/100%25%20%231",
		"./l":                         "sqlite:///l",
		"x/l.db":                      "sqlite:///x/l.db",
		"~/l.db":                      "sqlite:///home/u/l.db",
	} {
		if store, err := dlmurl.Parse(text, nil); err != nil || store.File != want {
			t.Errorf("%q: got %v, %v, want %q", text, store, err, want)
		}
	}
}

func TestParseNamesTheFix(t *testing.T) {
	for text, want := range map[string]string{
		`""`:                        "empty",
		"host:6379":                 "redis://HOST:PORT",
		"etcd:2379":                 "etcd://HOST:PORT",
		"192.0.2.1:1,192.0.2.2:1":   "etcd://HOST:PORT",
		"localhost":                 "no scheme",
		"u:S3CRET@h":                "no scheme",
		"$HOME/l.db":                "absolute path",
		"http://u:S3CRET@h":         "etcd://, consul://",
		"https://h":                 "etcds://",
		"postgresql+pg8000://h/d":   "remove +pg8000",
		"jdbc:postgresql://h/d":     "remove jdbc:",
		"DLM_BACKEND=etcd://h":      "remove the NAME=",
		"/x/l.db?group=ops":         "sqlite:///PATH?",
		"/x/redis.sock":             "redis+unix://",
		"/x/":                       "file name",
		"redis://h":                 "import its package",
		"oracle://u:S3CRET@h/locks": "one of: etcd, postgres, sqlite",
	} {
		_, err := dlmurl.Parse(text, nil)
		if !errors.Is(err, dlm.ErrInvalid) || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "S3CRET") {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func TestOpen(t *testing.T) {
	m, err := dlmurl.Open(t.Context(), "sqlite://", &dlm.LockConfig{Label: "me"})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close(t.Context())
	if lock, err := m.TryLock(t.Context(), "k", time.Minute); err != nil || !strings.HasPrefix(lock.Value, "me/") {
		t.Errorf("got %v, %v", lock, err)
	}
}

func TestRedact(t *testing.T) {
	for _, form := range []string{
		"redis://u:*@a:1,b:2/0", "consul://*@h", "u:*@h", "redis://u:*", "redis://h?password=*&db=1", "consul://h?dc=a&token=*",
		"host=h password = * dbname=d", "sslpassword=*", "etcd://a:1,[::1]:2/x?password_file=/p",
	} {
		if got, want := dlmurl.Redact(strings.ReplaceAll(form, "*", "S3CRET")), strings.ReplaceAll(form, "*", "xxxxx"); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	for _, c := range []string{"@", "/", "?", "#", " ", ":", "\n", `\'`, "://", "?password="} {
		for _, form := range []string{"redis://u:*@h", "redis://h?password=*", "host=h password='*'"} {
			if got := dlmurl.Redact(strings.ReplaceAll(form, "*", "S3CRET"+c+"S3CRET")); strings.Contains(got, "S3CRET") {
				t.Errorf("%q with %q: got %q", form, c, got)
			}
		}
	}
}
