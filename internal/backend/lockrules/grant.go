package lockrules

import "github.com/go-dlm/dlm/driver"

// Extend renews one grant; see [driver.Backend].
func (s *Step) Extend(lease driver.Lease) error {
	if !s.Table.Renew(lease, s.after(lease.TTL)) {
		return s.lostError(lease)
	}
	if s.Observer != nil {
		s.Observer.Renewed(lease.Token)
	}
	return nil
}

// Release implements [driver.Backend].
func (s *Step) Release(lease driver.Lease) error {
	own := s.Table.Find(lease.Key, lease.Owner)
	if lease.Token != 0 && !own.HasToken(lease.Token) {
		return s.lostError(lease)
	}
	if own != nil {
		s.Table.Delete(own)
		if s.Observer != nil && own.Status == Granted {
			s.Observer.Released(own, lease.Token == 0)
		}
	}
	s.Serve(lease.Key)
	return nil
}

// Downgrade implements [driver.Downgrader].
func (s *Step) Downgrade(lease driver.Lease) error {
	own := s.Table.Find(lease.Key, lease.Owner)
	if !own.HasToken(lease.Token) {
		return s.lostError(lease)
	}
	if own.Limit != 1 {
		return invalidf("key %q is held with limit %d, which has no shared mode", lease.Key, own.Limit)
	}
	shared := *own
	shared.Mode = driver.Shared
	s.Table.Update(own, shared)
	if s.Observer != nil {
		s.Observer.Downgraded(own)
	}
	s.Serve(lease.Key)
	return nil
}

// ForceRelease implements [driver.Forcer].
func (s *Step) ForceRelease(key string, token int64) (removed []driver.HolderInfo) {
	for _, r := range s.Table.Grants(key, token) {
		s.Table.Delete(r)
		if s.Observer != nil {
			s.Observer.Forced(r)
		}
		removed = append(removed, r.holderInfo(s.Now))
		lost := &driver.LostError{Key: key, Token: r.ID, Reason: driver.ReasonGone}
		s.notify(r, driver.Event{Kind: driver.EventLost, Err: lost})
	}
	s.Serve(key)
	return removed
}

// HasToken reports whether r, which may be nil, is the grant with this token.
func (r *Record) HasToken(token int64) bool { return r != nil && r.Status == Granted && r.ID == token }

func (s *Step) lostError(lease driver.Lease) error {
	lost := &driver.LostError{Key: lease.Key, Token: lease.Token, Reason: driver.ReasonTaken}
	if s.Table.Holders(lease.Key).free() {
		lost.Reason = driver.ReasonGone
	}
	return lost
}
