package docs_test

import (
	"errors"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// implicitImports are the packages that a snippet may use without importing them.
var implicitImports = []string{
	"context", "crypto/tls", "database/sql", "errors", "fmt", "log", "log/slog", "net/http", "os", "testing", "time",
	"./...",
	"github.com/go-redsync/redsync/v4",
	"github.com/hashicorp/consul/api",
	"github.com/jackc/pgx/v5",
	"github.com/jackc/pgx/v5/pgxpool",
	"github.com/redis/go-redis/v9",
	"go.etcd.io/etcd/client/v3",
}

// A Go block is a whole file, a list of functions, or a list of statements.
// Statements may use ctx and m, return an error, and leave variables unused.
func TestSnippetsCompile(t *testing.T) {
	t.Parallel()
	c := newCompiler(t)
	if c.check("m.NoSuchMethod(ctx)") == nil {
		t.Fatal("a wrong snippet was accepted")
	}
	count := 0
	for name, text := range pages(t) {
		for _, block := range codeBlock.FindAllStringSubmatch(text, -1) {
			if block[1] != "go" {
				continue
			}
			count++
			if err := c.check(strings.TrimSpace(block[2])); err != nil {
				t.Errorf("%s: %v\n%s", name, err, block[2])
			}
		}
	}
	if count == 0 {
		t.Error("found no snippets")
	}
}

// compiler type-checks snippets against the compiled packages.
type compiler struct {
	fset     *token.FileSet
	importer types.Importer
	header   string // package clause and implicit imports
}

func newCompiler(t *testing.T) *compiler {
	args := []string{"list", "-C", "../..", "-export", "-deps", "-f", "{{.ImportPath}}\t{{.Name}}\t{{.DepOnly}}\t{{.Export}}"}
	cmd := exec.CommandContext(t.Context(), "go", append(args, implicitImports...)...)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	c := &compiler{fset: token.NewFileSet(), header: "package snippet\n"}
	exports := make(map[string]string)
	for line := range strings.Lines(string(out)) {
		fields := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		path, name, depOnly, export := fields[0], fields[1], fields[2], fields[3]
		exports[path] = export
		if depOnly == "false" && name != "main" && export != "" && !strings.Contains(path, "/internal/") && !strings.Contains(path, "/tests/") {
			c.header += fmt.Sprintf("import %q\n", path)
		}
	}
	c.importer = importer.ForCompiler(c.fset, "gc", func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) })
	return c
}

func (c *compiler) check(source string) error {
	whole := strings.HasPrefix(source, "package ")
	switch {
	case whole:
	case strings.HasPrefix(source, "func "):
		source = c.header + source
	default:
		source = c.header + "func _(ctx context.Context, m *dlm.Manager) error {\n{\n" + source + "\n}\nreturn nil\n}"
	}
	file, err := parser.ParseFile(c.fset, "snippet.go", source, 0)
	if err != nil {
		return err
	}
	var errs []error
	config := types.Config{Importer: c.importer, Error: func(err error) {
		if whole || !strings.Contains(err.Error(), "and not used") {
			errs = append(errs, err)
		}
	}}
	_, _ = config.Check("snippet", c.fset, []*ast.File{file}, nil) // config.Error collects the errors
	return errors.Join(errs...)
}
