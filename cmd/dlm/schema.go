package main

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/fencetable"
)

func init() { registerCommand((*app).schemaCommand) }

// The values of --only.
const (
	partLocks   = "locks"
	partFencing = "fencing"
	partJournal = "journal"
)

var allParts = []string{partLocks, partFencing, partJournal}

// schemaRequest holds the flags of dlm schema.
type schemaRequest struct{ roles, only []string }

// requires reports whether the command fails if it cannot set a part up.
func (r *schemaRequest) requires(name string) bool { return name == partLocks || len(r.only) > 0 }

// schemaPart is the tables for one purpose.
type schemaPart struct {
	name   string
	schema dlmurl.Schema // nil if there is nothing to set up
	// elsewhere says that they are not in the store's database, whose roles may not exist there.
	elsewhere bool
	// note explains a nil schema, or says what else the user must do.
	note string
}

func (a *app) schemaCommand() *cobra.Command {
	var r schemaRequest
	cmd := &cobra.Command{
		Use:   "schema",
		Short: "Print or create the PostgreSQL or MySQL tables",
		Long: `Set a PostgreSQL or MySQL database up. Other stores need no setup.

  locks    dlm's own tables, needed before the first lock. The URL's parameters
           schema and prefix (PostgreSQL) or table (MySQL) select their names.
  fencing  the table dlm_fence, in which the Go guards check tokens
  journal  the tables of dlm history: at --journal or DLM_JOURNAL if that is a
           PostgreSQL or MySQL URL, and by default in the store's database

If fencing or the journal cannot be set up, that is a warning, unless --only
names it.`,
		Example: `  dlm schema apply --backend postgres://admin@db/app --grant worker
  dlm schema print --grant worker | psql --single-transaction app
  dlm schema apply --backend mysql://admin@db/app --grant 'worker@10.%'`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return usageError("use dlm schema print or dlm schema apply") },
	}
	cmd.PersistentFlags().StringArrayVar(&r.roles, "grant", nil, "also allow this `role` or MySQL account to use the tables (repeatable)")
	cmd.PersistentFlags().StringSliceVar(&r.only, "only", nil, "set up only these `parts`: locks, fencing, journal")
	cmd.AddCommand(&cobra.Command{
		Use: "print", Short: "Print the SQL without connecting", Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return a.printSchema(&r) },
	}, &cobra.Command{
		Use: "apply", Short: "Create or upgrade the tables; safe to repeat", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.applySchema(cmd.Context(), &r) },
	})
	return cmd
}

// schemaParts returns the store and the requested parts, with locks first.
func (a *app) schemaParts(r *schemaRequest) (*dlmurl.Store, []schemaPart, error) {
	if r.only != nil && len(r.only) == 0 || slices.ContainsFunc(r.only, func(name string) bool { return !slices.Contains(allParts, name) }) {
		return nil, nil, usageError("--only is %q, must be a list of locks, fencing and journal", strings.Join(r.only, ","))
	}
	store, err := a.store()
	if err != nil {
		return nil, nil, err
	}
	if store.Schema == nil {
		return nil, nil, usageError("%v needs no schema; for PostgreSQL, add --backend postgres://HOST/DATABASE, and for MySQL, mysql://HOST/DATABASE", store)
	}
	if _, err := store.Schema.SQL(r.roles...); err != nil { // an invalid role
		return nil, nil, classify(err)
	}
	parts := []schemaPart{{name: partLocks, schema: store.Schema}}
	if host, ok := store.Schema.(fencetable.Host); ok {
		parts = append(parts, schemaPart{name: partFencing, schema: host.Fence()})
	}
	parts = append(parts, a.journalPart(store))
	parts = slices.DeleteFunc(parts, func(p schemaPart) bool { return len(r.only) > 0 && !slices.Contains(r.only, p.name) })
	for _, p := range parts {
		if p.schema == nil && r.requires(p.name) {
			return nil, nil, usageError("--only %s: %s", p.name, p.note)
		}
	}
	return store, parts, nil
}

// journalPart selects the journal that the user has named, or else one in the store's database.
func (a *app) journalPart(store *dlmurl.Store) schemaPart {
	part := schemaPart{name: partJournal}
	j := a.namedJournal()
	if j == nil {
		text, source, _ := a.backendURL() // the store has been parsed from it
		j = &journal{env: a.LookupEnv, text: text, source: source}
		part.note = "to record holds, set DLM_JOURNAL to the store's URL"
	}
	switch loc, err := j.locate(); {
	case errors.Is(err, errJournalOff):
		part.note = j.source + " is off"
	case err != nil:
		part.note = "not set up: " + j.source + ": " + display.PlainError(err)
	case loc.Schema == nil:
		part.note = loc.String() + " needs no setup"
	default:
		if journal, ok := loc.Schema.(interface {
			Through(store dlmurl.Schema) dlmurl.Schema
		}); ok {
			part.schema = journal.Through(store.Schema)
		}
		if part.schema == nil {
			part.schema, part.elsewhere = loc.Schema, true
			part.note = "it is in another database (" + loc.String() + "), where --grant does not apply"
		}
	}
	return part
}

func (a *app) printSchema(r *schemaRequest) error {
	if _, source, _ := a.backendURL(); source == defaultSource {
		a.backend = "postgres:///unused" // print the default names
	}
	_, parts, err := a.schemaParts(r)
	if err != nil {
		return err
	}
	var scripts []string
	for _, p := range parts {
		if p.schema == nil || p.elsewhere && len(parts) > 1 { // a script is for one database
			continue
		}
		text, err := p.schema.SQL(r.roles...)
		if err != nil {
			return classify(err)
		}
		scripts = append(scripts, text)
	}
	_, err = io.WriteString(a.Out, strings.Join(scripts, "\n"))
	return output(err)
}

func (a *app) applySchema(ctx context.Context, r *schemaRequest) error {
	store, parts, err := a.schemaParts(r)
	if err != nil {
		return err
	}
	return interruptible(ctx, func(ctx context.Context) error {
		for _, p := range parts {
			switch err := a.applyPart(ctx, store, p, r.roles); {
			case err == nil:
			case p.name == partLocks || ctx.Err() != nil:
				return storeError(ctx, store, err)
			case r.requires(p.name):
				return exitWith(exitStore, "%s: not set up: %s", p.name, display.PlainError(err))
			default:
				a.say("warning: %s: not set up: %s; locks work without it, and --only locks skips it", p.name, display.PlainError(err))
			}
		}
		return nil
	})
}

// applyPart sets a part up, and reports success.
func (a *app) applyPart(ctx context.Context, store *dlmurl.Store, p schemaPart, roles []string) error {
	if p.schema == nil {
		a.say("%s: %s", p.name, p.note)
		return nil
	}
	if p.elsewhere {
		roles = nil
	}
	if err := p.schema.Apply(ctx, roles...); err != nil {
		return err
	}
	switch {
	case p.name == partLocks:
		a.say("the tables of %v are up to date", store)
	case p.note == "":
		a.say("%s: ready", p.name)
	default:
		a.say("%s: ready; %s", p.name, p.note)
	}
	return nil
}
