package storeurl

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strings"
	"unicode/utf16"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/reload"
	"github.com/go-dlm/dlm/internal/setting"
)

// Username returns the user from the URL, or else from an environment variable.
func (u *URL) Username(variable string) string {
	if user := u.User.Username(); user != "" {
		return user
	}
	user, _ := u.env(variable)
	return user
}

// SecretSource returns the password in front of the host, or else
// [URL.SecretParamSource].
func (u *URL) SecretSource(param string, variables ...string) func() string {
	secret, ok := u.User.Password()
	if !ok {
		return u.SecretParamSource(param, variables...)
	}
	if u.Params.Has(param) || u.Params.Has(param+"_file") {
		u.Failf("the %s is given twice, before the host and as a parameter", param)
	}
	return fixed(secret)
}

// SecretParamSource returns the first of: the parameter, the file named by
// PARAM_file, and for each variable its value or the file named by VARIABLE_FILE.
// The function is never nil, and reads a file again on each call; see [SecretFile].
func (u *URL) SecretParamSource(param string, variables ...string) func() string {
	secret, inline := u.Take(param)
	path, inFile := u.Take(param + "_file")
	switch {
	case inline && inFile:
		u.Failf("parameters %s and %[1]s_file cannot be combined", param)
	case inline:
		return fixed(secret)
	case inFile:
		return u.secretFile("parameter "+param+"_file", path)
	}
	for _, name := range variables {
		if secret, _ := u.env(name); secret != "" {
			return fixed(secret)
		}
		if path := u.Getenv(name + "_FILE"); path != "" {
			return u.secretFile(name+"_FILE", path)
		}
	}
	return fixed("")
}

func (u *URL) secretFile(source, path string) func() string {
	path, err := setting.SecretPath(path, u.env)
	if err != nil {
		u.failFile(source, err)
	}
	secret, err := SecretFile(path)
	if err != nil {
		u.failFile(source, err)
	}
	return secret
}

// SecretFile reads a file with [ReadSecret], and returns a function that reads it
// again on each call. While the file is missing or invalid, the function returns
// the last valid secret.
func SecretFile(path string) (func() string, error) {
	spec := reload.Spec{Paths: []string{path}, Read: readSecretFile}
	return reload.Source(spec, func(contents [][]byte) (string, error) { return parseSecret(path, contents[0]) })
}

func fixed[T any](value T) func() T { return func() T { return value } }

func (u *URL) failFile(source string, err error) {
	u.Failf("%w in %s: %w", dlmurl.ErrFile, source, err)
}

const maxSecretFile = 64 << 10

// ReadSecret reads a file that holds one line. It ignores surrounding
// whitespace and a byte order mark, and decodes UTF-16 as PowerShell writes it.
func ReadSecret(path string) (string, error) {
	data, err := readSecretFile(path)
	if err != nil {
		return "", err
	}
	return parseSecret(path, data)
}

func readSecretFile(path string) ([]byte, error) {
	data, err := readFile(path, maxSecretFile+1)
	return data, setting.HideSecret(err)
}

func parseSecret(path string, data []byte) (string, error) {
	secret := strings.TrimSpace(strings.TrimPrefix(decodeText(data), "\ufeff"))
	switch {
	case len(data) > maxSecretFile:
		return "", fmt.Errorf("%s is larger than %d bytes", path, maxSecretFile)
	case secret == "":
		return "", fmt.Errorf("%s is empty", path)
	case strings.ContainsRune(secret, 0):
		return "", fmt.Errorf("%s contains a NUL byte; save it as UTF-8", path)
	case strings.ContainsAny(secret, "\r\n"):
		return "", fmt.Errorf("%s has several lines, must have only one", path)
	}
	return secret, nil
}

func decodeText(data []byte) string {
	var order binary.ByteOrder
	switch {
	case bytes.HasPrefix(data, []byte{0xff, 0xfe}):
		order = binary.LittleEndian
	case bytes.HasPrefix(data, []byte{0xfe, 0xff}):
		order = binary.BigEndian
	default:
		return string(data)
	}
	units := make([]uint16, len(data)/2)
	for i := range units {
		units[i] = order.Uint16(data[2*i:])
	}
	return string(utf16.Decode(units))
}
