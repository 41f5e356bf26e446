package main

import (
	"slices"
	"strings"
)

const (
	core  = "github.com/go-dlm/dlm"
	fence = core + "/fence"
)

// storeClients lists each store's client and the library packages that may link it.
var storeClients = []struct {
	client string
	users  []string
}{
	{"github.com/redis/go-redis", []string{"backends/redislock", "fence/redisfence", "internal/redisclient"}},
	{"go.etcd.io/etcd", []string{"backends/etcdlock"}},
	{"github.com/jackc/pgx", []string{"backends/pglock", "fence/pgxfence", "history/pgjournal", "internal/pgurl"}},
	{"github.com/go-sql-driver/mysql", []string{"backends/mysqllock", "history/mysqljournal", "internal/mysqlurl"}},
	{"github.com/go-zookeeper/zk", []string{"backends/zklock"}},
	{"github.com/hashicorp/consul", []string{"backends/consullock"}},
	{"k8s.io", []string{"backends/kubelock/kubeurl"}},
	{"modernc.org/sqlite", []string{"backends/sqlitelock", "history/sqlitejournal"}},
	{"github.com/hashicorp/raft", []string{"backends/raftlock", "internal/daemon"}},
}

// pkg is a package as go list describes it.
type pkg struct {
	ImportPath                         string
	Imports, TestImports, XTestImports []string
	Deps                               []string
}

// faults returns the package's violations of the rules.
func (p *pkg) faults() []string {
	faults := slices.Concat(p.coreFaults(), p.clientFaults(), p.backendFaults(), p.fenceFaults())
	if p.linksTesting() && !strings.HasSuffix(p.ImportPath, "test") {
		faults = append(faults, "links package testing")
	}
	for i := range faults {
		faults[i] = p.ImportPath + ": " + faults[i]
	}
	return faults
}

// linksTesting ignores the import of testing by hashicorp/raft, which we cannot avoid.
func (p *pkg) linksTesting() bool {
	if slices.Contains(p.Deps, "github.com/hashicorp/raft") {
		return slices.ContainsFunc(p.Imports, func(imp string) bool { return in(imp, "testing") || strings.HasSuffix(imp, "test") })
	}
	return slices.Contains(p.Deps, "testing")
}

func (p *pkg) allImports() []string { return slices.Concat(p.Imports, p.TestImports, p.XTestImports) }

// under reports whether the package lies in one of the module's directories.
func (p *pkg) under(dirs ...string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return in(p.ImportPath, core+"/"+dir) })
}

func (p *pkg) isProgram() bool { return p.under("cmd", "examples") }

func (p *pkg) isCore() bool {
	return p.ImportPath == core || p.ImportPath == fence || p.under("driver", "memlock", "patterntest", "locktest", "dlmurl", "internal/backend", "internal/lease", "internal/sharing", "internal/shard")
}

func (p *pkg) coreFaults() []string {
	if !p.isCore() {
		return nil
	}
	for _, imp := range slices.Concat(p.allImports(), p.Deps) {
		if !standard(imp) && !in(imp, core) {
			return []string{"depends on " + imp + ", but core may use only the standard library"}
		}
	}
	return nil
}

func (p *pkg) clientFaults() (faults []string) {
	for _, c := range storeClients {
		links := slices.ContainsFunc(p.Deps, func(dep string) bool { return in(dep, c.client) })
		if links && !p.isProgram() && !p.under(c.users...) {
			faults = append(faults, "links "+c.client+", the client of another store")
		}
	}
	return faults
}

func (p *pkg) backendFaults() (faults []string) {
	own := backend(p.ImportPath)
	for _, imp := range p.allImports() {
		other := backend(imp)
		modelInTest := other == "memlock" && !slices.Contains(p.Imports, imp)
		if own != "" && other != "" && own != other && !modelInTest {
			faults = append(faults, "imports "+imp+", but no backend may import another")
		}
	}
	return faults
}

func (p *pkg) fenceFaults() (faults []string) {
	switch {
	case p.under("fence"):
		for _, imp := range p.Imports {
			if in(imp, core) && imp != core && !in(imp, fence) && !in(imp, core+"/internal") {
				faults = append(faults, "imports "+imp+", but fence may import only "+core)
			}
		}
	case !p.isProgram():
		for _, imp := range p.allImports() {
			if in(imp, fence) {
				faults = append(faults, "imports "+imp+", which is for resources and not for locks")
			}
		}
	}
	return faults
}

// in reports whether an import path is root or lies under it.
func in(imp, root string) bool { return imp == root || strings.HasPrefix(imp, root+"/") }

// standard reports whether an import path belongs to the standard library.
func standard(imp string) bool {
	first, _, _ := strings.Cut(imp, "/")
	return !strings.Contains(first, ".")
}

// backend returns the backend that an import path belongs to, or "".
func backend(imp string) string {
	if in(imp, core+"/memlock") {
		return "memlock"
	}
	if rest, ok := strings.CutPrefix(imp, core+"/backends/"); ok {
		name, _, _ := strings.Cut(rest, "/")
		return name
	}
	return ""
}
