// Package yamlflags reads YAML mappings into flag sets, so that a file and a
// command line share names, types and defaults.
package yamlflags

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"

	"github.com/go-dlm/dlm/internal/setting/settingflag"
)

// Parse returns the root of the only document in data. An empty file is an empty
// mapping.
func Parse(data []byte) (*yaml.Node, error) {
	root := &yaml.Node{Kind: yaml.MappingNode}
	decoder := yaml.NewDecoder(bytes.NewReader(data))
	for found := false; ; {
		var document yaml.Node
		switch err := decoder.Decode(&document); {
		case errors.Is(err, io.EOF):
			return root, nil
		case err != nil:
			return nil, explain(err, string(data))
		case len(document.Content) == 0 || isNull(document.Content[0]):
		case found:
			return nil, Errorf(&document, "the file has more than one YAML document")
		default:
			root, found = document.Content[0], true
		}
	}
}

// explain adds the likely cause of a syntax error in pasted text.
func explain(err error, text string) error {
	for i, line := range strings.Split(text, "\n") {
		switch line = strings.TrimLeft(line, " "); {
		case strings.HasPrefix(line, "\t"):
			return fmt.Errorf("%w (line %d is indented with a tab; use spaces)", err, i+1)
		case strings.HasPrefix(line, "```"):
			return fmt.Errorf("%w (line %d is a Markdown fence; remove it)", err, i+1)
		case strings.ContainsRune(line, '\u00a0'):
			return fmt.Errorf("%w (line %d has a non-breaking space)", err, i+1)
		}
	}
	return err
}

// Errorf returns an error that names the node's line.
func Errorf(n *yaml.Node, format string, args ...any) error {
	return fmt.Errorf("line %d: %w", n.Line, fmt.Errorf(format, args...))
}

// InFile prefixes each error with the file's name.
func InFile(name string, errs []error) []error {
	for i, err := range errs {
		errs[i] = fmt.Errorf("%s: %w", name, err)
	}
	return errs
}

func isNull(n *yaml.Node) bool { return n.ShortTag() == "!!null" }

func resolve(n *yaml.Node) *yaml.Node { return cmp.Or(n.Alias, n) }

// Each calls f for each entry of a mapping, and returns all errors.
func Each(mapping *yaml.Node, f func(key, value *yaml.Node) []error) []error {
	if mapping.Kind != yaml.MappingNode {
		return []error{Errorf(mapping, `expected entries of the form "name: value"`)}
	}
	var errs []error
	lines := make(map[string]int)
	for pair := range slices.Chunk(mapping.Content, 2) {
		key := resolve(pair[0])
		if line, ok := lines[key.Value]; ok {
			errs = append(errs, Errorf(key, "%q is already set on line %d", key.Value, line))
			continue
		}
		lines[key.Value] = key.Line
		errs = append(errs, f(key, resolve(pair[1]))...)
	}
	return errs
}

// Apply sets flags from a mapping, except those that are already set. It returns
// all errors.
func Apply(mapping *yaml.Node, flags *pflag.FlagSet) []error {
	return Each(mapping, func(key, value *yaml.Node) []error {
		flag := flags.Lookup(key.Value)
		if flag == nil {
			return []error{Errorf(key, "unknown setting %q%s", key.Value, suggest(flags, key.Value))}
		}
		if flag.Changed {
			return nil
		}
		if err := setFromNode(flag, value); err != nil {
			return []error{Errorf(key, "%s: %w", flag.Name, err)}
		}
		return nil
	})
}

func suggest(flags *pflag.FlagSet, name string) string {
	if flag := flags.Lookup(strings.ToLower(strings.ReplaceAll(name, "_", "-"))); flag != nil {
		return fmt.Sprintf("; did you mean %q?", flag.Name)
	}
	return ""
}

func setFromNode(flag *pflag.Flag, n *yaml.Node) error {
	list, isList := flag.Value.(pflag.SliceValue)
	if !isList || n.Kind != yaml.SequenceNode {
		value, err := scalar(n)
		if err != nil {
			return err
		}
		return Set(flag, value)
	}
	values := make([]string, len(n.Content))
	for i, item := range n.Content {
		var err error
		if values[i], err = scalar(resolve(item)); err != nil {
			return fmt.Errorf("item %d: %w", i+1, err)
		}
	}
	flag.Changed = true
	return list.Replace(values)
}

// scalar refuses a missing value: a default could be less strict than intended.
func scalar(n *yaml.Node) (string, error) {
	switch {
	case isNull(n):
		return "", errors.New("the value is missing")
	case n.Kind != yaml.ScalarNode:
		return "", errors.New("expected a single value; quote it if it has a colon or brackets")
	}
	return n.Value, nil
}

var expected = map[string]string{
	"bool":     "true or false",
	"int":      "a whole number",
	"int64":    "a whole number",
	"float64":  "a number",
	"duration": "a duration with a unit, such as 30s, 5m or 1d",
}

// Set sets a flag. After an error the flag has its default value.
func Set(flag *pflag.Flag, value string) error {
	settingflag.Normalize(flag)
	err := flag.Value.Set(value)
	if want := expected[flag.Value.Type()]; err != nil && want != "" {
		_ = flag.Value.Set(flag.DefValue) // a default always parses
		return fmt.Errorf("%q is not %s", value, want)
	}
	flag.Changed = err == nil
	return err
}
