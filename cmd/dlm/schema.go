package main

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"github.com/go-dlm/dlm/dlmurl"
)

func init() { registerCommand((*app).schemaCommand) }

func (a *app) schemaCommand() *cobra.Command {
	var roles []string
	cmd := &cobra.Command{
		Use:   "schema",
		Short: "Print or create the PostgreSQL or MySQL tables",
		Long: `PostgreSQL needs dlm's tables and functions before the first lock. The URL's
schema and prefix parameters select their names. MySQL and MariaDB need one
table, which the parameter table names. Other stores need no setup.`,
		Example: `  dlm schema apply --backend postgres://admin@db/app --grant worker
  dlm schema print --grant worker | psql --single-transaction app
  dlm schema apply --backend mysql://admin@db/app --grant 'worker@10.%'`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return usageError("use dlm schema print or dlm schema apply") },
	}
	cmd.PersistentFlags().StringArrayVar(&roles, "grant", nil, "also allow this `role` or MySQL account to use locks (repeatable)")
	cmd.AddCommand(&cobra.Command{
		Use: "print", Short: "Print the SQL without connecting", Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error { return a.printSchema(roles) },
	}, &cobra.Command{
		Use: "apply", Short: "Create or upgrade the tables; safe to repeat", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.applySchema(cmd.Context(), roles) },
	})
	return cmd
}

func (a *app) storeWithSchema() (*dlmurl.Store, error) {
	store, err := a.store()
	if err == nil && store.Schema == nil {
		err = usageError("%v needs no schema; for PostgreSQL, add --backend postgres://HOST/DATABASE, and for MySQL, mysql://HOST/DATABASE", store)
	}
	return store, err
}

func (a *app) printSchema(roles []string) error {
	if _, source, _ := a.backendURL(); source == defaultSource {
		a.backend = "postgres:///unused" // print the default names
	}
	store, err := a.storeWithSchema()
	if err != nil {
		return err
	}
	text, err := store.Schema.SQL(roles...)
	if err != nil {
		return classify(err)
	}
	_, err = io.WriteString(a.Out, text)
	return output(err)
}

func (a *app) applySchema(ctx context.Context, roles []string) error {
	store, err := a.storeWithSchema()
	if err != nil {
		return err
	}
	return interruptible(ctx, func(ctx context.Context) error {
		if err := store.Schema.Apply(ctx, roles...); err != nil {
			return storeError(ctx, store, err)
		}
		a.say("the tables of %v are up to date", store)
		return nil
	})
}
