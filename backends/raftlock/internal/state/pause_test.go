package state

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
)

func pauseOp(kind Kind, ttl time.Duration) Op {
	return Op{Kind: kind, Request: driver.Request{TTL: ttl}}
}

func TestShortenPauseEndsItExactly(t *testing.T) {
	s := newStepper()
	s.want(t, pauseOp(Restore, time.Hour), nil)
	s.at = time.Minute
	s.want(t, pauseOp(ShortenPause, time.Second), nil)
	s.want(t, pauseOp(ShortenPause, time.Minute), nil) // never lengthens
	s.at += time.Second - 1
	s.want(t, acquireOp("k", "a"), ErrRestoring)
	s.at++
	s.want(t, acquireOp("k", "a"), nil)
	s.want(t, pauseOp(ShortenPause, time.Minute), nil) // never starts one
	s.want(t, acquireOp("other", "a"), nil)
}

func TestOnlyShortenPauseNeedsVersion2(t *testing.T) {
	e := sampleEntry()
	if version := e.Encode()[4]; version != 1 {
		t.Errorf("the other steps have version %d", version)
	}
	e.Ops = append(e.Ops, pauseOp(ShortenPause, time.Second))
	data := checkGolden(t, "testdata/entry.v2", e.Encode())
	if _, err := DecodeEntry(data); err != nil || data[4] != 2 {
		t.Errorf("version %d: %v", data[4], err)
	}
}

func TestBackupCoversEveryLease(t *testing.T) {
	waiter := acquireOp("k", "waiter")
	waiter.TicketLife = 30 * time.Minute
	holder := acquireOp("k", "holder")
	holder.TTL = 2 * time.Minute
	for name, tt := range map[string]struct {
		ops             []Op
		leader, members time.Duration
		complete        bool
		want            time.Duration
	}{
		"Members":        {nil, time.Second, time.Minute, true, time.Minute},
		"Leader":         {nil, time.Minute, time.Second, true, time.Minute},
		"UnknownMembers": {nil, time.Second, time.Minute, false, time.Hour},
		"Lease":          {[]Op{holder}, time.Second, time.Second, true, 2*time.Minute - time.Second},
		"HandOver":       {[]Op{holder, waiter}, time.Second, time.Second, true, 30*time.Minute - time.Second},
		"Pause":          {[]Op{pauseOp(Restore, 2*time.Hour)}, time.Second, time.Second, true, 2*time.Hour - time.Second},
	} {
		s := newStepper()
		s.apply(tt.ops...)
		s.at, s.bounds.TTL = time.Second, tt.leader
		s.apply()
		label := Label{Taken: time.UnixMicro(1e15), Stale: true, Cluster: ClusterDigest("id")}
		backup, err := DecodeSnapshot(s.Snapshot().EncodeBackup(label, tt.members, tt.complete))
		if err != nil || backup.LongestLease() != tt.want || backup.Label() != label {
			t.Errorf("%s: got %v with %+v (%v), want %v", name, backup.LongestLease(), backup.Label(), err, tt.want)
		}
	}
}
