package urltext

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/internal/setting"
)

// namingParams are the parameters that select a set of locks within a store.
var namingParams = []string{"prefix", "root", "schema", "table", "dc", "dbname", "context"}

// namePart is a part of a URL that selects a set of locks.
type namePart struct {
	what string
	text string // as it is written, with any percent-encoding
}

// nameParts returns the elements of a URL's path and its naming parameters. Their text
// cannot be part of a password.
func nameParts(text string) (parts []namePart) {
	text = trim(text)
	location, query, _ := strings.Cut(text, "?")
	if at := strings.LastIndexByte(location, '@'); at >= 0 {
		location = "//" + location[at:]
	}
	_, location, isURL := strings.Cut(location, "//")
	if !isURL || keywordPattern.MatchString(text) || pathPattern.MatchString(text) {
		return nil
	}
	if _, path, found := strings.Cut(location, "/"); found {
		for element := range strings.FieldsFuncSeq(path, func(r rune) bool { return r == '/' }) {
			parts = append(parts, namePart{"the path", element})
		}
	}
	for param := range strings.SplitSeq(query, "&") {
		if name, value, _ := strings.Cut(param, "="); slices.Contains(namingParams, name) {
			parts = append(parts, namePart{"parameter " + name, value})
		}
	}
	return parts
}

// CheckNames refuses a store URL whose path or prefix has a stray space or invisible character.
func CheckNames(text string) error {
	for _, part := range nameParts(text) {
		if err := setting.CheckName(part.text); err != nil {
			return fmt.Errorf("%s %w, and so selects other locks; remove it on all hosts, or percent-encode it to keep those locks", part.what, err)
		}
	}
	return nil
}

// NameWarning describes a path or prefix that is valid but probably not the intended one.
// It returns "" if there is none.
func NameWarning(text string) string {
	for _, part := range nameParts(text) {
		name, _ := url.PathUnescape(part.text) // the store's parser reports a wrong encoding
		// An encoded space is the documented way to ask for one.
		switch err := setting.CheckName(strings.Trim(name, " ")); {
		case part.text == "":
			return part.what + " is empty, which selects the default locks; give it a value or remove it"
		case setting.Unexpanded(part.text) != "":
			return part.what + " names a variable, which is not expanded; write its value, or %24 for a dollar sign"
		case err != nil:
			return fmt.Sprintf("%s %v, and so selects other locks than the name without it", part.what, err)
		}
	}
	return ""
}
