//go:build linux

package main

import (
	"fmt"

	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/tests/chaos/fault"
)

// checkBystanders adds a check that fails if a slow fault has cost a bystander a lock.
func (res *result) checkBystanders(reports []fault.BystanderReport) {
	if len(reports) == 0 {
		return
	}
	check := verify.CheckResult{Name: "bystanders", Status: verify.Pass}
	for _, r := range reports {
		res.BystanderLocks += r.Total
		res.BystanderLosses += r.Failed
		if r.Failed > 0 {
			check.Count++
			check.Status, res.Checked.Verdict = verify.Fail, verify.Fail
			check.Details = append(check.Details, fmt.Sprintf("%s, %s: %d of %d locks lost: %s", r.Fault, r.Language, r.Failed, r.Total, r.FirstError))
		}
	}
	res.Checked.Checks = append(res.Checked.Checks, check)
}

// bystanderSummary is empty for a schedule without slow faults.
func (res result) bystanderSummary() string {
	if res.BystanderLocks == 0 {
		return ""
	}
	return fmt.Sprintf("; bystanders lost %d of %d locks", res.BystanderLosses, res.BystanderLocks)
}
