// Package patterntest tests the patterns of package dlm on a backend or a manager
// wrapper: semaphores, read-write locks, multi-key locks, leader election and
// scheduled jobs.
package patterntest

import (
	"slices"
	"testing"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/longtest"
)

// Config describes the store and the managers to test.
type Config struct {
	// Open creates an empty store or namespace. It returns a function that creates
	// managers on it, each with its own client. A nil LockConfig means the defaults.
	// Open must arrange for the managers to be closed when tb ends.
	Open func(tb testing.TB) (newManager func(cfg *dlm.LockConfig) dlm.OptionsManager)

	overBackend bool // the subject is a backend, not the patterns or a wrapper
	virtual     bool // each case runs in a synctest bubble
}

// backendCases are the cases that a backend runs. The others test only code in
// package dlm, or backend behavior that package drivertest covers.
var backendCases = []string{
	"TriedOnce",
	"NoMoreThanItsCapacity", "InOrderOfArrival", "ResizeInUse", "Usage",
	"Exclusion", "WaitingWriterIsNotPassed", "Downgrade",
	"HeldAsOne", "AllOrNothing", "AnyOrder", "MultiLock/NothingIsSeenOfARefusal",
	"AWaiterIsNoticed", "SharesFollowTheMembers", "AnotherSizeIsRefused",
	"FailingShardsMove", "AnIdleMembersShareIsTaken", "NamedShardsFollowTheList",
	"OneLeaderAfterAnother",
	"OneRunPerTick",
	"StandbyFinishesTheTick", "OnlyARunFinishesTheTick",
	"EachItemHasOneHolder", "CallersInOrder", "WaiterDelaysOnlyItsItems", "SeveralItems",
}

// includes reports whether the case with this name runs.
func (c *Config) includes(name string) bool {
	return !c.overBackend || longtest.Enabled || slices.Contains(backendCases, name)
}

// pattern is the cases of one pattern.
type pattern struct {
	name string
	run  func(t *testing.T, cfg *Config)
}

// patterns are all there are.
var patterns = []pattern{
	{"First", firsts},
	{"Semaphore", semaphores},
	{"ReadWriteLock", readWriteLocks},
	{"MultiLock", multiLocks},
	{"Wanted", wantedLocks},
	{"ShardGroup", shardGroups},
	{"LeaderElection", elections},
	{"Once", onces},
	{"Takeover", takeovers},
	{"Pool", pools},
}

// RunSynctest is like [Run], but runs each case in a [testing/synctest] bubble and also
// checks timing. The managers must not use the network or files, and their calls to
// the store must take no virtual time. A waiter must get a released lock at once,
// unless the backend sets a PollInterval.
func RunSynctest(t *testing.T, cfg *Config) {
	t.Helper()
	virtual := *cfg
	virtual.virtual = true
	Run(t, &virtual)
}

// Run runs the suite in real time. Each case is a subtest of t, and most run in
// parallel. The cases check order and state, not speed.
func Run(t *testing.T, cfg *Config) {
	t.Helper()
	// These saturate the store, so they run alone.
	for _, c := range []testCase{
		{"Semaphore/CapacityChangesUnderLoad", capacityChangesUnderLoad},
		{"MultiLock/NothingIsSeenOfARefusal", multiNothingIsSeen},
	} {
		if cfg.includes(c.name) {
			t.Run(c.name, func(t *testing.T) { onStage(t, cfg, c.run) })
		}
	}
	// This one takes longest, so it starts before the groups.
	runCases(t, cfg, []testCase{{"MultiLock/KeptAliveWhileWaiting", multiKeptAlive}})
	for _, p := range patterns {
		t.Run(p.name, func(t *testing.T) {
			t.Parallel()
			p.run(t, cfg)
		})
	}
}
