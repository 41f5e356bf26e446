//go:build long

package main

import "testing"

func TestRaftRows(t *testing.T) {
	t.Parallel()
	r, _ := measureSmall(t, "-b", "raft", "-w", "2,8", "-only", "*-json,*-x16")
	for row, w := range map[string]workload{"dlm-json": w2, "v3lock-json": w2, "dlm-raft-x16": w8, "dlm-etcd-x16": w8} {
		checkMeasurement(t, r.Measurements, w, row)
	}
}
