// Package gocronlock makes github.com/go-co-op/gocron/v2 schedulers on several
// nodes run each job on one node only.
//
// With [NewLocker], any node can run a job. Each run is claimed with [dlm.Once]:
//
//	locker, err := gocronlock.NewLocker(manager, 10*time.Second, nil)
//	…
//	scheduler, err := gocron.NewScheduler(gocron.WithDistributedLocker(locker))
//
// With [NewElector], the leader of a [dlm.LeaderElection] runs all jobs.
//
// # Limits
//
// gocron does not pass the scheduled time to a locker or an elector. A tick can
// therefore run twice if a scheduler is late by more than the minimum hold, or if
// the leader changes between two schedulers reaching the tick. gocron also cannot
// cancel a run whose lock is lost. If either matters, use [dlm.Once] with the
// tick, or [dlm.LeaderElection], inside the job.
package gocronlock
