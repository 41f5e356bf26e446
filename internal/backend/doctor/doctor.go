// Package doctor collects the findings of a backend's Check.
package doctor

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/driver"
)

// Report is a list of findings.
type Report struct {
	// Server is the subject of the findings that are added next. It may be empty.
	Server   string
	Findings []driver.Finding
}

// Addf adds a finding with a formatted detail. The fix may be empty.
func (r *Report) Addf(check string, severity driver.Severity, fix, format string, args ...any) {
	r.Findings = append(r.Findings, driver.Finding{
		Check: check, Severity: severity, Server: r.Server, Detail: fmt.Sprintf(format, args...), Fix: fix,
	})
}

// Older reports whether a dotted version precedes another. It ignores suffixes
// such as "-rc1" and "+ent".
func Older(version, than string) bool { return slices.Compare(numbers(version), numbers(than)) < 0 }

func numbers(version string) (parts []int) {
	if i := strings.IndexAny(version, "-+"); i >= 0 {
		version = version[:i]
	}
	for part := range strings.SplitSeq(version, ".") {
		n, _ := strconv.Atoi(part) // anything else counts as 0
		parts = append(parts, n)
	}
	return parts
}
