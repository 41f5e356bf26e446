package main

import (
	_ "embed"
	"path"
	"slices"
	"strings"
)

// layout says how a release is divided into modules. Directories are relative to the
// root, which is "." and always a module.
type layout struct {
	// libraries are the modules that users add to their programs, directly or not.
	// They require the oldest versions that work.
	libraries []string
	// programs are the modules that only our own programs link. They require the
	// versions that CI tests.
	programs []string
	// oldest has the format of go.mod. It lists the lowered versions for libraries.
	oldest string
	// omitted are the files and directories that work only on the main branch.
	omitted []string
}

//go:embed oldest.mod
var oldestMod string

// Once a directory has been released as a module, it must stay one for as long as it
// has Go files. Otherwise users find its packages in two modules.
var dlmLayout = layout{
	libraries: []string{
		"api",
		"backends/consullock",
		"backends/etcdlock",
		"backends/kubelock",
		"backends/kubelock/kubeurl",
		"backends/mysqllock",
		"backends/pglock",
		"backends/raftlock",
		"backends/redislock",
		"backends/remotelock",
		"backends/sqlitelock",
		"backends/zklock",
		"clockskew",
		"fence/pgxfence",
		"fence/redisfence",
		"gocronlock",
		"history/mysqljournal",
		"history/pgjournal",
		"history/sqlitejournal",
		"internal/apiconv",
		"internal/mysqlurl",
		"internal/pgurl",
		"internal/policy",
		"internal/redisclient",
		"internal/sqlitefile",
		"observe/oteldlm",
		"observe/promdlm",
		"secure",
	},
	programs: []string{
		"cmd/dlm",
		"examples",
		"internal/daemon",
		"internal/daemon/access", // apart from the daemon, because the dashboard imports it
		"internal/daemon/yamlflags",
		"internal/dashboard",
		"internal/setting/settingflag",
		"internal/verify",
	},
	oldest:  oldestMod,
	omitted: []string{".ci", ".github", "Makefile", "go.sum", "go.work", "go.work.sum", "scripts", "tests", "tools"},
}

// modules returns the directories of all modules, starting with the root.
func (l layout) modules() []string { return slices.Concat([]string{"."}, l.libraries, l.programs) }

func (l layout) isProgram(dir string) bool { return slices.Contains(l.programs, dir) }

// moduleOf returns the directory of the module that contains a directory.
func (l layout) moduleOf(dir string) string {
	modules := l.modules()
	for !slices.Contains(modules, dir) {
		dir = path.Dir(dir)
	}
	return dir
}

func isInternal(dir string) bool { return strings.Contains("/"+dir+"/", "/internal/") }
