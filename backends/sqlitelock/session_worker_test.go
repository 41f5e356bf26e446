package sqlitelock

import (
	"testing"
	"testing/synctest"
)

func TestUrgentJobsGoFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const jobs = 50
		w, urgent := &worker{jobs: make(lane), urgent: make(lane)}, 0
		for range jobs {
			go func() { w.jobs <- func(*worker) {} }()
			go func() { w.urgent <- func(*worker) { urgent++ } }()
		}
		synctest.Wait()
		for done := 1; done <= 2*jobs; done++ {
			w.next(nil)(w)
			if done == jobs && urgent != jobs {
				t.Errorf("%d of the first %d jobs were urgent", urgent, jobs)
			}
		}
	})
}
