package main

// pythonHostMutants are bugs that show only in a patched interpreter or in a server's thread pool.
var pythonHostMutants = []mutant{
	{
		name: "python/hosts/lease-follows-a-frozen-clock",
		file: pythonSource + "_unpatched.py",
		old:  `_load_again("time")`,
		new:  `importlib.import_module("time")`,
		pkg:  pythonTests + "test_patched.py", test: "mock",
	},
	{
		name: "python/hosts/mocked-randomness-shares-a-grant",
		file: pythonSource + "_lease.py",
		old:  `f"{_random.getrandbits(128):032x}"`,
		new:  "os.urandom(16).hex()",
		pkg:  pythonTests + "test_patched.py", test: "mock",
	},
	{
		name: "python/hosts/first-wait-blocks-all-greenlets",
		file: pythonSource + "_threads.py",
		old:  "if gevent.getcurrent() is not gevent.get_hub():",
		new:  "if gevent.get_hub() and gevent.getcurrent() is not gevent.get_hub():",
		pkg:  pythonTests + "test_hosts.py", test: "test_main_greenlet_yields_in_its_first_wait",
	},
	{
		name: "python/hosts/quick-call-logs-no-warning",
		file: pythonSource + "_runner.py",
		old:  "log_deferred_warnings()",
		new:  "pass",
		pkg:  pythonTests + "test_hosts.py", test: "test_eventlet_logs_a_warning_although_no_caller_sleeps",
	},
	{
		name: "python/hosts/waiters-fill-the-thread-pool",
		file: pythonSource + "_anyio.py",
		old:  "limiter.total_tokens + change",
		new:  "limiter.total_tokens",
		pkg:  pythonTests + "test_hosts.py", test: "test_waiters_leave_the_holder_a_thread",
	},
}
