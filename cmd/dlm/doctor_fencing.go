package main

import (
	"context"
	"slices"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/internal/fencetable"
)

// checkFencing reports whether guards can use the store's database. Unless the user requires
// that, a table that cannot be used is no fault: the data may be elsewhere, or not be fenced.
func (a *app) checkFencing(ctx context.Context, table fencetable.Table, required bool) dlm.Finding {
	ctx, cancel := context.WithTimeout(ctx, a.connectTimeout)
	defer cancel()
	const name = "the table " + fencetable.Name
	f := dlm.Finding{
		Check: "fencing", Severity: dlm.SeverityUnknown,
		Fix: "if you fence writes to this database, run `dlm schema apply --grant ROLE` as an administrator",
	}
	switch state, err := table.Check(ctx); {
	case err != nil:
		f.Detail, f.Fix = name+" could not be checked: "+display.PlainError(err), ""
	case state == fencetable.Ready:
		return dlm.Finding{Check: f.Check, Severity: dlm.SeverityOK, Detail: "guards can use " + name}
	case state == fencetable.Missing:
		f.Detail = name + " was not found; locks work without it"
	case state == fencetable.Denied:
		f.Detail = "the role lacks one of " + fencetable.Privileges + " on " + name + "; locks work without them"
	case state == fencetable.MissingOrDenied:
		f.Detail = name + " was not found, or the account lacks one of " + fencetable.Privileges + "; locks work without it"
	default:
		f.Severity = dlm.SeverityWarning
		f.Detail = name + " is not durable and transactional, or has other columns or another key"
		f.Fix = "restore the definition that `dlm schema print --only fencing` shows, and keep the rows"
	}
	if required {
		f.Severity = dlm.SeverityCritical
	}
	return f
}

// preventsLogin reports whether a finding would only be repeated by the check of fencing.
func preventsLogin(f dlm.Finding) bool {
	return f.Severity == dlm.SeverityCritical && slices.Contains([]string{"connection", "authentication", "TLS", "product", "database"}, f.Check)
}
