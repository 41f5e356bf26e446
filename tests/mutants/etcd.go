package main

// etcdMutants are bugs in how the etcd backend counts the holders of a lock.
var etcdMutants = []mutant{
	{
		name: "etcd/count-exceeds-limit",
		file: "backends/etcdlock/acquire_count.go",
		old:  "n < int64(a.req.Limit)",
		new:  "n <= int64(a.req.Limit)",
		pkg:  "./tests/etcdlock", test: "^TestManyHoldersKeepTheLimit$/^new$",
	},
	{
		name: "etcd/count-ignores-other-modes",
		file: "backends/etcdlock/acquire_count.go",
		old:  "r.count(1) != ahead || ",
		new:  "",
		pkg:  "./tests/etcdlock", test: "^TestManyHoldersKeepTheOrder$/^new$",
	},
	{
		name: "etcd/count-skips-unknown-record",
		file: "backends/etcdlock/acquire_count.go",
		old:  "clientv3.WithMinModRev(a.checkedAt+1)",
		new:  "clientv3.WithMinCreateRev(a.checkedAt+1)",
		pkg:  "./tests/etcdlock", test: "^TestUnknownRecordBlocksBesideManyHolders$/^replaced_value$/^new$",
	},
}
