package main

import (
	"fmt"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/backend/doctor"
)

// rateSample is a reading of the hardware clock, which no time service adjusts, between two
// readings of the monotonic clock.
type rateSample struct{ before, hardware, after time.Duration }

// checkClockRate warns if this machine's monotonic clock is slewed by more than the drift
// margin covers. Holders time their leases by that clock, and so do etcd, Consul, ZooKeeper and Raft.
func checkClockRate(sample func() (rateSample, bool)) []dlm.Finding {
	first, firstOK := sample()
	time.Sleep(10 * time.Millisecond)
	second, secondOK := sample()
	elapsed := (second.hardware - first.hardware).Seconds()
	if !firstOK || !secondOK || elapsed <= 0 {
		return nil
	}
	fast := (second.before-first.after).Seconds()/elapsed - 1
	slow := 1 - (second.after-first.before).Seconds()/elapsed
	var detail string
	switch {
	case fast > doctor.MaxRateError:
		detail = fmt.Sprintf("runs %.1f%% fast: a store on this machine can expire a lock before its holder stops", fast*100)
	case slow > doctor.MaxRateError:
		detail = fmt.Sprintf("runs %.1f%% slow: a holder on this machine can go on after its lock has expired", slow*100)
	default:
		return nil
	}
	return []dlm.Finding{{Check: "local clock", Severity: dlm.SeverityWarning, Detail: detail, Fix: doctor.ClockFix}}
}
