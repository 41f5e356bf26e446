package setting_test

import (
	"os/user"
	"testing"

	"github.com/go-dlm/dlm/internal/setting"
)

func TestAccountHome(t *testing.T) {
	account, err := user.Current()
	if err != nil {
		account = &user.User{} // as in a container that is given only a number
	}
	for home, want := range map[string]string{"": account.HomeDir, "/srv/app": account.HomeDir, t.TempDir(): ""} {
		if got := setting.AccountHome(func(string) (string, bool) { return home, home != "" }); got != want {
			t.Errorf("with HOME=%s: got %q, want %q", home, got, want)
		}
	}
}
