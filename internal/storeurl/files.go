package storeurl

import (
	"io"
	"os"
	"sync"
)

// Files holds the contents of secret and certificate files by path. It lets a child
// process parse a URL that names a pipe, which only its parent could read.
type Files map[string][]byte

var (
	recordingMu sync.Mutex // allows one recording at a time

	filesMu            sync.Mutex
	recorded, replayed Files
)

// RecordFiles returns the files that this package read while parse ran.
func RecordFiles(parse func()) Files {
	recordingMu.Lock()
	defer recordingMu.Unlock()
	files := Files{}
	setFiles(&recorded, files)
	defer setFiles(&recorded, nil)
	parse()
	return files
}

// ReplayFiles makes the whole process use these contents instead of the files.
func ReplayFiles(files Files) { setFiles(&replayed, files) }

func setFiles(target *Files, files Files) {
	filesMu.Lock()
	defer filesMu.Unlock()
	*target = files
}

// readFile reads up to limit bytes.
func readFile(path string, limit int64) ([]byte, error) {
	filesMu.Lock()
	data, ok := replayed[path]
	filesMu.Unlock()
	if ok {
		return data, nil
	}
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if data, err = io.ReadAll(io.LimitReader(f, limit)); err != nil {
		return nil, err
	}
	filesMu.Lock()
	defer filesMu.Unlock()
	if recorded != nil {
		recorded[path] = data
	}
	return data, nil
}
