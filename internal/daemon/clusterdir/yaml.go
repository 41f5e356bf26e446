package clusterdir

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/yamlflags"
)

// entry is a key of a YAML mapping, and its lines. No lines mean that it is removed.
type entry struct{ key, text string }

type entries []entry

func (es entries) text() string {
	return strings.Join(apiconv.Map(es, func(e entry) string { return e.text }), "")
}

var (
	plainScalar = regexp.MustCompile(`^[A-Za-z][\w./-]*$`)
	keyword     = regexp.MustCompile(`(?i)^(null|true|false|y|n|yes|no|on|off)$`)
	// filler matches a line that belongs to no entry.
	filler      = regexp.MustCompile(`^\s*(#|$)`)
	documentEnd = regexp.MustCompile(`^(---|\.\.\.)(\s|$)`)
)

// scalar relies on YAML's escapes being a superset of Go's for valid UTF-8.
func scalar(value string) string {
	if plainScalar.MatchString(value) && !keyword.MatchString(value) {
		return value
	}
	return strconv.Quote(value)
}

func scalarEntry(key, value string) entry { return entry{key, key + ": " + scalar(value) + "\n"} }

func listEntry(key string, values []string) entry {
	return entry{key, key + ": [" + strings.Join(apiconv.Map(values, scalar), ", ") + "]\n"}
}

func indent(text, prefix string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		b.WriteString(prefix + line)
	}
	return b.String()
}

// keyIndex returns the position of a key in a mapping's content, or its length.
func keyIndex(mapping *yaml.Node, key string) (i int) {
	for i < len(mapping.Content) && mapping.Content[i].Value != key {
		i += 2
	}
	return i
}

func hasKey(data []byte, key string) bool {
	root, err := yamlflags.Parse(data)
	return err == nil && root.Kind == yaml.MappingNode && keyIndex(root, key) < len(root.Content)
}

// setEntry replaces, appends or removes one entry of a file's mapping. It changes only
// the entry's lines. If that does not give the right result, as in JSON or UTF-16, it
// encodes the document again, which keeps comments but not the layout.
func setEntry(data []byte, change entry) ([]byte, error) {
	root, err := yamlflags.Parse(data)
	if err != nil {
		return nil, err
	}
	added, err := yamlflags.Parse([]byte(change.text))
	if err != nil {
		return nil, err
	}
	if root.Kind != yaml.MappingNode || len(root.Content) == 0 {
		return nil, errors.New(`expected entries of the form "name: value"`)
	}
	i := keyIndex(root, change.key)
	spliced := splice(string(data), root, i, change.text)
	root.Content = slices.Replace(root.Content, i, min(i+2, len(root.Content)), added.Content...)
	if means(spliced, root) {
		return spliced, nil
	}
	encoded, err := encode(data, root)
	if err != nil || !means(encoded, root) {
		return nil, fmt.Errorf("cannot change %q without changing other entries, which may refer to it; edit the file", change.key)
	}
	return encoded, nil
}

// splice puts text in place of the lines of the entry at position i, or after the last.
func splice(data string, root *yaml.Node, i int, text string) []byte {
	data, hasBOM := strings.CutPrefix(data, "\ufeff")
	text, newline := indent(text, strings.Repeat(" ", root.Content[0].Column-1)), "\n"
	if strings.Contains(data, "\r\n") {
		newline = "\r\n"
	}
	if !strings.HasSuffix(data, "\n") {
		data += newline
	}
	lines := slices.Collect(strings.Lines(data))
	lineOf := func(i int) int { return min(root.Content[i].Line-1, len(lines)) }
	end := lineOf(len(root.Content) - 2)
	for end < len(lines) && !documentEnd.MatchString(lines[end]) {
		end++
	}
	start := end
	if i < len(root.Content) {
		if start = lineOf(i); i+2 < len(root.Content) {
			end = lineOf(i + 2)
		}
		for end > start && filler.MatchString(lines[end-1]) {
			end--
		}
		if comment := root.Content[i+1].LineComment; comment != "" && text != "" {
			text = strings.TrimSuffix(text, "\n") + " " + comment + "\n"
		}
	}
	data = strings.Join(slices.Replace(lines, start, end, strings.ReplaceAll(text, "\n", newline)), "")
	if hasBOM {
		data = "\ufeff" + data
	}
	return []byte(data)
}

// encode keeps the comments that the parser attaches to the document, not to its root.
func encode(original []byte, root *yaml.Node) ([]byte, error) {
	var document yaml.Node
	if err := yaml.Unmarshal(original, &document); err != nil {
		return nil, err
	}
	document.Content = []*yaml.Node{root}
	var out bytes.Buffer
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	err := errors.Join(encoder.Encode(&document), encoder.Close())
	return out.Bytes(), err
}

// means reports whether data has the same values as a node.
func means(data []byte, want *yaml.Node) bool {
	got, err := yamlflags.Parse(data)
	return err == nil && sameValue(got, want)
}

func sameValue(a, b *yaml.Node) bool {
	return a.Kind == b.Kind && a.Value == b.Value && a.Anchor == b.Anchor && slices.EqualFunc(a.Content, b.Content, sameValue)
}
