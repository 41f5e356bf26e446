package runner

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/internal/reload"
	"github.com/go-dlm/dlm/internal/setting"
	"github.com/go-dlm/dlm/internal/shard"
)

const (
	maxShardFileSize = 16 << 20
	// emptyFileDelay is how long a file must stay empty before all shards end. A shell empties
	// the file of a redirection before the program that fills it has started.
	emptyFileDelay = 10 * time.Second
)

// shardFile keeps the list of a group equal to the file of --shard-file.
type shardFile struct {
	path       string
	files      *reload.Files
	names      []string
	group      *dlm.NamedShardGroup // nil until the store is open
	emptySince time.Time
}

func (f *shardFile) load() (err error) {
	f.files, err = reload.Load(reload.Spec{Paths: []string{f.path}, Read: f.read, Complete: f.checkComplete, Apply: f.apply})
	return err
}

// follow applies changes of the file until ctx ends.
func (f *shardFile) follow(ctx context.Context, out *display.Messenger) {
	ticker := time.NewTicker(reload.Interval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		switch applied, err := f.files.Poll(); {
		case err != nil:
			out.Say("warning: --shard-file: %s; keeping the last list", display.PlainError(err))
		case applied:
			out.Notice("%s has changed; the number of shards is %d", display.Quote(f.path), len(f.names))
		}
	}
}

func (f *shardFile) read(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	content, err := io.ReadAll(io.LimitReader(file, maxShardFileSize+1))
	if len(content) > maxShardFileSize {
		return nil, fmt.Errorf("%s is larger than %d MiB", f.path, maxShardFileSize>>20)
	}
	if len(content) > 0 {
		f.emptySince = time.Time{}
	} else if f.emptySince.IsZero() {
		f.emptySince = time.Now()
	}
	return content, err
}

func (f *shardFile) checkComplete(content []byte) error {
	if len(content) == 0 && time.Since(f.emptySince) < emptyFileDelay {
		return fmt.Errorf("is empty, which ends all shards if it lasts for %v", emptyFileDelay)
	}
	return nil
}

func (f *shardFile) apply(contents [][]byte) error {
	names, err := parseShardNames(string(contents[0]))
	if err != nil {
		return fmt.Errorf("%s: %w", f.path, err)
	}
	if f.group != nil {
		if err := f.group.SetShards(names); err != nil {
			return err
		}
	}
	f.names = names
	return nil
}

// parseShardNames returns the distinct names in a text with one on each line. It drops what
// editors add around a name, because the same shard must have the same key on every host.
func parseShardNames(text string) ([]string, error) {
	if !utf8.ValidString(text) || strings.Contains(text, "\x00") { // UTF-16 has zero bytes
		return nil, errors.New("the text is not UTF-8; save the file in that encoding")
	}
	text = strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
	var names []string
	for i, line := range strings.Split(text, "\n") {
		name := setting.TrimName(line)
		switch {
		case name == "" || name[0] == '#':
		case strings.ContainsFunc(name, unicode.IsControl):
			return nil, fmt.Errorf("line %d has a tab or another control character; write one name on each line", i+1)
		default:
			names = append(names, name)
		}
	}
	return shard.ListOf(names).Names, nil
}
