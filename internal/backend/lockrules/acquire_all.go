package lockrules

import (
	"fmt"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// AcquireAll implements [driver.MultiAcquirer]. It checks all keys before it takes the first.
func (s *Step) AcquireAll(reqs []driver.Request, life time.Duration) ([]driver.Lease, error) {
	if err := checkDistinct(reqs); err != nil {
		return nil, err
	}
	for _, req := range reqs {
		s.Serve(req.Key)
	}
	if err := s.checkAllFree(reqs); err != nil {
		return nil, err
	}
	leases := make([]driver.Lease, len(reqs))
	for i, req := range reqs {
		req.Enqueue = true // revives a lapsed ticket of the owner
		var err error
		if leases[i], err = s.Acquire(req, life); err != nil {
			// Not wrapped: a refusal would promise that no key was granted.
			return nil, fmt.Errorf("free key %q was not granted: %v", req.Key, err)
		}
	}
	return leases, nil
}

func checkDistinct(reqs []driver.Request) error {
	keys := make(map[string]bool, len(reqs))
	for _, req := range reqs {
		if keys[req.Key] {
			return invalidf("key %q is requested twice in one step", req.Key)
		}
		keys[req.Key] = true
	}
	return nil
}

func (s *Step) checkAllFree(reqs []driver.Request) error {
	needed := 0
	for _, req := range reqs {
		var err error
		if own := s.Table.Find(req.Key, req.Owner); own != nil && own.Status == Granted {
			err = checkSameKind(own, req)
		} else {
			err = s.checkFree(own, req)
			needed++
		}
		if err != nil {
			return err
		}
	}
	return s.Quota.CheckGrants(needed)
}

// checkFree refuses a key that is held or waited for. own is the owner's ticket, or nil.
func (s *Step) checkFree(own *Record, req driver.Request) error {
	holders := s.Table.Holders(req.Key)
	inForce := s.limitInForce(req.Key, holders, own)
	if _, err := effectiveLimit(own, req, inForce); err != nil {
		return err
	}
	if inForce == 0 && (own == nil || own.Status == Lapsed) {
		return nil
	}
	held := s.heldError(holders)
	held.Key = req.Key
	return held
}
