// Package imports_test checks that importing the public packages changes no global
// state. One test binary imports them all.
package imports_test

import (
	"flag"
	"log"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	_ "github.com/go-dlm/dlm"
	_ "github.com/go-dlm/dlm/api/dlm/v1"
	_ "github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	_ "github.com/go-dlm/dlm/api/openapi"
	_ "github.com/go-dlm/dlm/backends/consullock"
	_ "github.com/go-dlm/dlm/backends/etcdlock"
	_ "github.com/go-dlm/dlm/backends/kubelock"
	_ "github.com/go-dlm/dlm/backends/kubelock/kubeurl"
	_ "github.com/go-dlm/dlm/backends/mysqllock"
	_ "github.com/go-dlm/dlm/backends/pglock"
	_ "github.com/go-dlm/dlm/backends/raftlock"
	_ "github.com/go-dlm/dlm/backends/redislock"
	_ "github.com/go-dlm/dlm/backends/remotelock"
	_ "github.com/go-dlm/dlm/backends/sqlitelock"
	_ "github.com/go-dlm/dlm/backends/zklock"
	_ "github.com/go-dlm/dlm/clockskew"
	_ "github.com/go-dlm/dlm/dlmurl"
	_ "github.com/go-dlm/dlm/driver"
	_ "github.com/go-dlm/dlm/driver/cas"
	_ "github.com/go-dlm/dlm/driver/drivertest"
	_ "github.com/go-dlm/dlm/driver/flow"
	_ "github.com/go-dlm/dlm/fence"
	_ "github.com/go-dlm/dlm/fence/pgxfence"
	_ "github.com/go-dlm/dlm/fence/redisfence"
	_ "github.com/go-dlm/dlm/gocronlock"
	_ "github.com/go-dlm/dlm/history"
	_ "github.com/go-dlm/dlm/history/mysqljournal"
	_ "github.com/go-dlm/dlm/history/pgjournal"
	_ "github.com/go-dlm/dlm/history/sqlitejournal"
	_ "github.com/go-dlm/dlm/locktest"
	_ "github.com/go-dlm/dlm/memlock"
	_ "github.com/go-dlm/dlm/observe/oteldlm"
	_ "github.com/go-dlm/dlm/observe/promdlm"
	_ "github.com/go-dlm/dlm/observe/slogdlm"
	_ "github.com/go-dlm/dlm/patterntest"
	_ "github.com/go-dlm/dlm/secure"
)

const module = "github.com/go-dlm/dlm"

// changes is computed after all imports, and before package testing adds its flags.
var changes = findChanges()

func findChanges() map[string]bool {
	flags := 0
	flag.VisitAll(func(*flag.Flag) { flags++ })
	stacks := make([]byte, 1<<20)
	stacks = stacks[:runtime.Stack(stacks, true)]
	transport, isStandard := http.DefaultTransport.(*http.Transport)
	return map[string]bool{
		"log's output":          log.Writer() != os.Stderr,
		"log's format":          log.Flags() != log.LstdFlags || log.Prefix() != "",
		"slog's default":        reflect.TypeOf(slog.Default().Handler()).String() != "*slog.defaultHandler",
		"slog's level":          slog.SetLogLoggerLevel(slog.LevelInfo) != slog.LevelInfo,
		"flag.CommandLine":      flags > 0,
		"signal handlers":       strings.Contains(string(stacks), "os/signal"),
		"http.DefaultTransport": !isStandard || transport.TLSClientConfig != nil,
		"http.DefaultClient":    http.DefaultClient.Transport != nil || http.DefaultClient.Timeout != 0,
	}
}

func TestImportsChangeNoGlobalState(t *testing.T) {
	for state, changed := range changes {
		if changed {
			t.Errorf("an import has changed %s", state)
		}
	}
}

// Two clients register routes. Their types are in the API of our package, so a
// program that uses it imports them anyway.
var clientRoutes = []struct {
	user, registrar string
	routes          []string
}{
	{"/backends/etcdlock", "golang.org/x/net/trace", []string{"/debug/events", "/debug/requests"}},
	{"/observe/promdlm", "expvar", []string{"GET /debug/vars"}},
}

func TestOnlyClientsRegisterRoutes(t *testing.T) {
	var want []string
	for _, c := range clientRoutes {
		want = append(want, c.routes...)
	}
	got := patterns(reflect.ValueOf(http.DefaultServeMux).Elem().FieldByName("tree"))
	if slices.Sort(got); !slices.Equal(got, want) {
		t.Errorf("http.DefaultServeMux has the routes %q, want %q", got, want)
	}
}

// patterns walks the routing tree of a ServeMux, which has no method that lists them.
func patterns(v reflect.Value) (list []string) {
	switch v.Kind() {
	case reflect.Pointer:
		return patterns(v.Elem())
	case reflect.Struct:
		if v.Type().Name() == "pattern" {
			return []string{v.FieldByName("str").String()}
		}
		for _, field := range v.Fields() {
			list = append(list, patterns(field)...)
		}
	case reflect.Slice, reflect.Map:
		for _, element := range v.Seq2() {
			list = append(list, patterns(element)...)
		}
	}
	return list
}

func TestEveryPublicPackageIsCovered(t *testing.T) {
	source, err := os.ReadFile("imports_test.go")
	if err != nil {
		t.Fatal(err)
	}
	list := exec.CommandContext(t.Context(), "go", "list", "-f", `{{.ImportPath}} {{.Name}} {{join .Deps " "}}`, "./...")
	list.Dir, list.Stderr = "../..", os.Stderr
	out, err := list.Output()
	if err != nil || len(out) == 0 {
		t.Fatalf("go list: %v", err)
	}
	for line := range strings.Lines(string(out)) {
		fields := strings.Fields(line)
		path, name, deps := fields[0], fields[1], fields[2:]
		if name == "main" || strings.Contains(path, "/internal/") {
			continue
		}
		if !strings.Contains(string(source), `_ "`+path+`"`) {
			t.Errorf("this file does not import %s", path)
		}
		for _, c := range clientRoutes {
			if path != module+c.user && slices.Contains(deps, c.registrar) {
				t.Errorf("%s imports %s, which registers %q", path, c.registrar, c.routes)
			}
		}
	}
}
