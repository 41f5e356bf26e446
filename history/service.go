package history

import "time"

// services is the writer under which all recorders with [Options.Service] store their signs
// of life, as a position without an index. It has no holds, and no runs: they would claim
// that the journal is complete.
var services = Writer{Name: "services", Durable: true}

const (
	// signInterval is the least time between two signs of life. A sign goes with the next write
	// after that time, and a write is due every MaxHeartbeat.
	signInterval = time.Second
	// maxSilence is the longest time between two signs of a service that runs.
	maxSilence = MaxHeartbeat + signInterval
)

func (s *sender) isService() bool { return s.r.opts.Service && !s.r.opts.Complete }

// noteDowntime records the gap between the last sign of life in the journal, which is zero
// if it has none, and the start of this recorder. The mutex is held.
func (s *sender) noteDowntime(lastSign time.Time) {
	started := s.run.From
	if !lastSign.IsZero() && started.Sub(lastSign) > maxSilence {
		s.r.buf.gaps.add(Gap{Kind: GapOffline, From: lastSign, To: started})
	}
}

// noteFreeze records a gap if a write and the rest after it have taken far longer than they
// should, as when the process was stopped. It compares wall clock times, which include a suspend.
func (s *sender) noteFreeze(began time.Time) {
	now := time.Now().Round(0)
	if s.isService() && now.Sub(began) > 2*MaxHeartbeat {
		s.r.Gap(Gap{Kind: GapOffline, From: began, To: now})
	}
}

func (s *sender) addSignOfLife(now time.Time, closing bool) {
	if s.isService() && (closing || now.Sub(s.aliveAt) >= signInterval) {
		s.aliveAt = now
		s.steps = append(s.steps, step{batch: Batch{Writer: services, Position: &Position{Time: now}}})
	}
}
