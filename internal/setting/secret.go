package setting

import (
	"errors"
	"io/fs"
	"os"
	"regexp"
	"strings"
)

var (
	// pemText also matches PEM in base64, as in a Kubernetes Secret.
	pemText = regexp.MustCompile(`-----BEGIN[ +]|LS0tLS1CRUdJTi`)
	// pathShape matches paths that are unlikely to be a token or a password.
	pathShape = regexp.MustCompile(`^$|^/[a-z0-9_./-]*$|^(~[\w-]*|\$\w+|\$\{\w+\})/|^[\w./-]+\.(crt|key|pem|token|txt|ya?ml)$`)

	errPEM = errors.New("the value is PEM text, but the path of a file is needed")
)

// CheckPath refuses a key or a certificate in place of a path, without quoting it.
func CheckPath(path string) error {
	if pemText.MatchString(path) {
		return errPEM
	}
	return nil
}

// SecretPath is [Path] for a file with a secret. Its error quotes only what looks like a path.
func SecretPath(path string, env Env) (string, error) {
	expanded, err := Path(path, env)
	if err != nil {
		return "", hide(path, err)
	}
	return expanded, nil
}

// HideSecret replaces the error of opening a file if its name may be the secret itself.
func HideSecret(err error) error {
	if failure, ok := errors.AsType[*fs.PathError](err); ok {
		return hide(failure.Path, err)
	}
	return err
}

func hide(path string, err error) error {
	if err := CheckPath(path); err != nil {
		return err
	}
	if looksLikePath(path) || errors.Is(err, errPEM) {
		return err
	}
	return notPathError{}
}

// looksLikePath needs more than a slash, which base64 and URLs have too.
func looksLikePath(path string) bool {
	first := path
	if i := strings.IndexByte(strings.TrimPrefix(path, "/"), '/'); i >= 0 {
		first = path[:i+1]
	}
	_, err := os.Lstat(first)
	return err == nil || pathShape.MatchString(path)
}

type notPathError struct{}

func (notPathError) Error() string {
	return "no such file; a path is needed, and the value is not shown because it may be a secret"
}

func (notPathError) Is(target error) bool { return target == fs.ErrNotExist }
