package mysqllock_test

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/backends/mysqllock"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// testDumpRecipe runs the page's backup command, on the database that has its own lock. The
// dump stands still in a large table until the lock has been renewed.
func testDumpRecipe(f *fixture) {
	page, err := os.ReadFile("../../docs/stores/mysql.md")
	f.Must(err)
	recipe := regexp.MustCompile(`(?m)^dlm (run backup) -- (mariadb-dump .*) app\b`).FindStringSubmatch(string(page))
	if recipe == nil {
		f.Fatal("the page has no recipe for a dump")
	}
	binary, err := servers.BuildDLM(f.TempDir())
	f.Must(err)
	app := rig.Namespace()
	f.do(fmt.Sprintf("CREATE DATABASE %s; CREATE TABLE %[1]s.orders (note MEDIUMTEXT) SELECT REPEAT('x', 4000000) AS note", app))
	f.Must(mysqllock.CreateSchema(f.Ctx(), f.openDB(f.server.DSN(app)), nil))

	dump := strings.Fields(recipe[2])
	args := append([]string{"--backend=mysql://root@" + f.server.Addr() + "/" + app}, strings.Fields(recipe[1])...)
	args = append(args, "--", dump[0], "--no-defaults", "--user=root", "--host=127.0.0.1", "--port="+strconv.Itoa(f.server.Port()))
	cmd := servers.ChildCommand(f.Ctx(), binary, append(append(args, dump[1:]...), app)...)
	var stderr strings.Builder
	cmd.Env, cmd.Stderr = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + f.TempDir()}, &stderr
	stdout, err := cmd.StdoutPipe()
	f.Must(err)
	f.Must(cmd.Start())
	output := bufio.NewReader(stdout)
	for line := ""; err == nil && !strings.Contains(line, "CREATE TABLE `orders`"); {
		line, err = output.ReadString('\n')
	}
	if err == nil {
		version := func() string {
			return fmt.Sprint(f.do("SELECT version FROM " + app + ".dlm_locks WHERE lock_key = 'backup'"))
		}
		first := version()
		f.Until("the lock is renewed during the dump", func() bool { return version() != first })
	}
	rest, err := io.ReadAll(output)
	f.Must(err)
	if err := cmd.Wait(); err != nil || stderr.Len() > 0 || !strings.Contains(string(rest), "Dump completed") {
		f.Errorf("dlm run: %v: %s", err, &stderr)
	}
}
