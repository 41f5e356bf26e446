package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// A mutant is one planted bug.
type mutant struct {
	name string // the bug, in the form area/what-goes-wrong
	file string // relative to the root of the repository
	old  string // must occur exactly once in the file
	new  string
	pkg  string // the package of the test, such as "." or "./cmd/dlm"; for a client, the test's file
	test string // a pattern for go test -run, pytest -k or node --test-name-pattern
}

var mutants = slices.Concat(coreMutants, clockMutants, shortcutMutants, patternMutants, shardMutants, sharingMutants, standbyMutants, listingMutants, poolMutants, commandMutants, keeperMutants, heirMutants, patienceMutants, fenceMutants, historyMutants, journalMutants, mysqlJournalMutants, daemonMutants, dashboardMutants, pythonMutants, pythonHostMutants, typeScriptMutants, clientOutcomeMutants, clientSharingMutants, resumableMutants, credentialMutants, raftMutants, volumeMutants, recoveryMutants, memberMutants, formationMutants, slowMutants, overloadMutants, slowStoreMutants, storeMutants, redisPlainMutants, failoverMutants, mysqlMutants, batchMutants, etcdMutants, identityMutants, kubernetesMutants, casMutants, contentionMutants, restoreMutants, mysqlSessionMutants, offsetMutants, outcomeMutants, defaultFileMutants, inputMutants, connectionMutants)

// apply returns the content of the mutated file.
func (m mutant) apply(root string) (string, error) {
	source, err := os.ReadFile(filepath.Join(root, m.file))
	if err != nil {
		return "", err
	}
	if n := strings.Count(string(source), m.old); n != 1 {
		return "", fmt.Errorf("%s contains %q %d times, want once", m.file, m.old, n)
	}
	return strings.Replace(string(source), m.old, m.new, 1), nil
}
