package setting

import "strings"

// Label returns text as the command stores it in a label, which cannot have spaces.
func Label(text string) string { return strings.Join(strings.Fields(text), "_") }
