package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/mod/module"
	"golang.org/x/mod/sumdb/dirhash"
	"golang.org/x/mod/zip"
)

// finished is a module of the release whose files no longer change.
type finished struct {
	requires []string // the paths of our modules in its go.mod
	// The checksums of its files and of its go.mod, as in go.sum.
	filesSum, modSum string
}

// computeSums hashes the files that the go command would put into the module's archive.
func (f *finished) computeSums(dir, path, version string) error {
	checked, err := zip.CheckDir(dir)
	if err != nil {
		return err
	}
	prefix := path + "@" + version
	var names []string
	for _, name := range checked.Valid {
		names = append(names, prefix+strings.TrimPrefix(name, dir))
	}
	open := func(name string) (io.ReadCloser, error) {
		return os.Open(filepath.Join(dir, strings.TrimPrefix(name, prefix)))
	}
	f.filesSum, err = dirhash.Hash1(names, open)
	if err != nil {
		return err
	}
	f.modSum, err = dirhash.Hash1([]string{"go.mod"}, open)
	return err
}

// addSums adds to a go.sum the lines that go mod tidy omits for replaced modules: both
// checksums of the required modules, and that of go.mod for what those require.
func (w *moduleWriter) addSums(name string, required []string) error {
	data, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	sums := make(map[module.Version]string)
	for line := range strings.Lines(string(data)) {
		fields := strings.Fields(line)
		sums[module.Version{Path: fields[0], Version: fields[1]}] = fields[2]
	}
	for _, path := range required {
		sums[module.Version{Path: path, Version: w.version}] = w.finished[path].filesSum
		for _, path := range append([]string{path}, w.finished[path].requires...) {
			sums[module.Version{Path: path, Version: w.version + "/go.mod"}] = w.finished[path].modSum
		}
	}
	if len(sums) == 0 {
		return os.Remove(name)
	}

	var keys []module.Version
	for key := range sums {
		keys = append(keys, key)
	}
	module.Sort(keys)
	var text strings.Builder
	for _, key := range keys {
		text.WriteString(key.Path + " " + key.Version + " " + sums[key] + "\n")
	}
	return os.WriteFile(name, []byte(text.String()), 0o666)
}
