package setting

import (
	"os"
	"os/user"
	"path/filepath"
)

// AccountHome returns the home directory in the account of the process's user, or "". Unlike
// HOME, it is the same in a login shell, under cron and in a service.
//
// It returns "" if HOME is a temporary directory. Such a process, as in a test, is meant to
// leave the user's own files alone.
func AccountHome(env Env) string {
	home, _ := env("HOME")
	if below, err := filepath.Rel(os.TempDir(), home); err == nil && filepath.IsLocal(below) {
		return ""
	}
	account, err := user.Current()
	if err != nil || !filepath.IsAbs(account.HomeDir) {
		return ""
	}
	return account.HomeDir
}
