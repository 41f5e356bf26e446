package main

import (
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/setting"
)

var (
	// missingPart matches what "deploy-$ENV" or "app:$TENANT:sync" becomes if the variable is empty.
	missingPart = regexp.MustCompile(`^[:@]|[-_:@/=]$|::|[^:]//`)
	// foreignList matches a list or a range that --any would take for one item.
	foreignList = regexp.MustCompile(`[\s\pZ;|]|^\{?\d{1,3}(-|\.\.)\d{1,3}\}?$`)
	// foreignItem matches an item that still has its quotes, or a range in brackets as in gpu[0-3].
	foreignItem = regexp.MustCompile(`^["']|["']$|\[\d+-\d+\]|\{\w+\.\.\w+\}`)
	// numberRange and plainNumber match the two kinds of element in a list such as 0-3,6.
	numberRange = regexp.MustCompile(`^\d{1,3}-\d{1,3}$`)
	plainNumber = regexp.MustCompile(`^\d+$`)
	// openBracket matches the first item of a JSON array, or of braces that no shell has expanded.
	openBracket = regexp.MustCompile(`[\[{][^\]}]*$`)
)

// checkKey validates a key before the store is opened.
func (a *app) checkKey(key string) error {
	switch {
	case key == "":
		return usageError("KEY is empty")
	case len(key) > dlm.MaxKeyLen:
		return usageError("KEY has %d bytes, must have at most %d", len(key), dlm.MaxKeyLen)
	case !utf8.ValidString(key):
		return usageError("KEY %q is not valid UTF-8", key)
	}
	a.warnIfURL(key)
	return nil
}

// checkKeyToLock is checkKey for a key that is to be locked. A key that differs from the
// other hosts' by accident would exclude nobody. It is refused rather than trimmed, because
// older releases lock it as it is.
func (a *app) checkKeyToLock(opts *lockOptions, key string) error {
	if err := a.checkKey(key); err != nil || opts.verbatim {
		return err
	}
	if err := setting.CheckName(key); err != nil {
		return usageError("KEY %q %w; remove it, or add --verbatim to lock exactly this key", key, err)
	}
	switch variable := setting.Unexpanded(key); {
	case opts.quiet: // these keys can be intended, and cron would mail the warning after every run
	case variable != "":
		a.say("warning: KEY %q contains %s, which was not expanded; add --verbatim if that is intended", key, variable)
	case missingPart.MatchString(key):
		a.say("warning: KEY %q seems to lack a part, as if a variable were empty; add --verbatim if that is intended", key)
	}
	return nil
}

// parseItems returns the items in the values of --any. Commas and line breaks separate
// them. With verbatim, only commas do, and nothing that may be an item is refused.
func parseItems(lists []string, verbatim bool) (items []string, _ error) {
	trim := setting.TrimName // "a, b" on one host and "a,b" on another must mean the same keys
	if verbatim {
		trim = strings.TrimSpace
	}
	for _, list := range lists {
		if !verbatim {
			list = joinLines(list)
		}
		for item := range strings.SplitSeq(list, ",") {
			if item = trim(item); item == "" {
				return nil, usageError("--any has an empty item; write --any a,b,c")
			}
			items = append(items, item)
		}
	}
	if verbatim {
		return items, nil
	}
	return items, checkItems(items)
}

// joinLines turns the lines of a list into a list with commas. It skips blank lines.
func joinLines(list string) (joined string) {
	for line := range strings.FieldsFuncSeq(list, func(r rune) bool { return r == '\n' || r == '\r' }) {
		switch line = setting.TrimName(line); {
		case line == "" || joined == "" || strings.HasSuffix(joined, ","):
			joined += line
		default:
			joined += "," + line
		}
	}
	return joined
}

// checkItems refuses items that come from a list in another notation.
func checkItems(items []string) error {
	const advice = "write --any a,b,c or one item on each line, or add --verbatim"
	if len(items) == 1 && foreignList.MatchString(items[0]) {
		return usageError("--any has only the item %q, which looks like a list; %s", items[0], advice)
	}
	hasNumber := slices.ContainsFunc(items, plainNumber.MatchString)
	for _, item := range items {
		if foreignItem.MatchString(item) || hasNumber && numberRange.MatchString(item) {
			return usageError("--any has the item %q, but it expands no ranges and removes no quotes; %s", item, advice)
		}
		if setting.CheckName(item) != nil || strings.ContainsFunc(item, unicode.IsControl) || openBracket.MatchString(item) {
			return usageError("--any has the item %q, with an unclosed bracket or a control character; %s", item, advice)
		}
		if variable := setting.Unexpanded(item); variable != "" {
			return usageError("--any contains %s, which was not expanded; %s", variable, advice)
		}
	}
	return nil
}
