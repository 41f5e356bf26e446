# The newest server is built from its Go module. The "old" server and the gRPC
# proxy are the etcd program on PATH.
run_tests "etcd: newest, installed, and through the gRPC proxy" ./tests/etcdlock '^Test(Conformance(Single|Old|Proxy)|Check)$'

etcd_prefix=$(conda_prefix etcd=3.4.7)
PATH=$etcd_prefix/bin:$PATH run_tests "etcd 3.4.7" ./tests/etcdlock '^TestConformanceOld$|^TestCheck$/^old$'
