package main

const (
	pythonSource = "clients/python/src/dlm_client/"
	pythonTests  = "clients/python/tests/"
)

// pythonMutants are bugs in the Python client.
var pythonMutants = []mutant{
	{
		name: "python/suspend-is-missed",
		file: pythonSource + "_lease.py",
		old:  "time.CLOCK_BOOTTIME",
		new:  "time.CLOCK_MONOTONIC",
		pkg:  pythonTests + "test_clock.py", test: "test_lock_is_lost_during_a_suspend",
	},
	{
		name: "python/deadline-counts-from-the-response",
		file: pythonSource + "_lease.py",
		old:  "end = sent + term.valid_for",
		new:  "end = self._clock() + term.valid_for",
		pkg:  pythonTests + "test_session.py", test: "test_deadline_counts_from_the_request",
	},
	{
		name: "python/child-holds-the-parents-lock",
		file: pythonSource + "_lease.py",
		old:  "return self._pid != os.getpid()",
		new:  "return False",
		pkg:  pythonTests + "test_clients.py", test: "test_child_leaves_the_parents_lock_alone",
	},
	{
		name: "python/finalizer-waits-for-its-own-thread",
		file: pythonSource + "_runner.py",
		old:  "_loop.current.get(None) is not None",
		new:  "False",
		pkg:  pythonTests + "test_hosts.py", test: "test_other_calls_fail_at_once",
	},
	{
		name: "python/block-entered-by-hand-is-not-renewed",
		file: pythonSource + "_base.py",
		old:  "if self._exit():",
		new:  "if True:",
		pkg:  pythonTests + "test_clients.py", test: "entered_by_hand",
	},
	{
		name: "python/interrupted-block-is-renewed-for-ever",
		file: pythonSource + "_base.py",
		old:  "lease.manager = weakref.ref(manager)",
		new:  "pass",
		pkg:  pythonTests + "test_clients.py", test: "test_interrupt_at_any_line",
	},
	{
		name: "python/keys-are-locked-in-the-callers-order",
		file: pythonSource + "_base.py",
		old:  "sorted(claims, key=str.encode)",
		new:  "claims",
		pkg:  pythonTests + "test_features.py", test: "test_keys_are_locked_in_byte_order",
	},
	{
		name: "python/only-the-first-key-signals-a-loss",
		file: pythonSource + "_base.py",
		old:  "return first_loss(self._leases)",
		new:  "return self._leases[0].loss()",
		pkg:  pythonTests + "test_features.py", test: "test_loss_of_any_key",
	},
	{
		name: "python/minimum-hold-is-released",
		file: pythonSource + "_session.py",
		old:  "if loop_time() < lease.hold_until:",
		new:  "if False:",
		pkg:  pythonTests + "test_once.py", test: "test_short_run_keeps_the_key",
	},
	{
		name: "python/late-tick-runs",
		file: pythonSource + "_acquisition.py",
		old:  " or loop_time() > cutoff:",
		new:  ":",
		pkg:  pythonTests + "test_once.py", test: "test_grant_after_a_pause",
	},
	{
		name: "python/decorated-generator-runs-unlocked",
		file: pythonSource + "_decorator.py",
		old:  "return _finished(function, function(*args, **kwargs))",
		new:  "return function(*args, **kwargs)",
		pkg:  pythonTests + "test_features.py", test: "test_wrapper_cannot_hide",
	},
	{
		name: "python/lock-ends-with-the-exit-method",
		file: pythonSource + "_base.py",
		old:  "weakref.ref(manager)",
		new:  "self._exit",
		pkg:  pythonTests + "test_clients.py", test: "test_lock_outlives_a_dropped_exit_method",
	},
	{
		name: "python/once-misses-a-forced-release",
		file: pythonSource + "_session.py",
		old:  "if isinstance(error, LostError) and loop_time()",
		new:  "if False and loop_time()",
		pkg:  pythonTests + "test_once.py", test: "test_forced_release_is_found",
	},
	{
		name: "python/wait-outlasts-an-earlier-key",
		file: pythonSource + "_session.py",
		old:  "self._cancel_waits(*leases)",
		new:  "None",
		pkg:  pythonTests + "test_features.py", test: "test_loss_of_an_earlier_key",
	},
}
