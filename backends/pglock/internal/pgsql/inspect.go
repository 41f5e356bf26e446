package pgsql

import (
	"github.com/go-dlm/dlm/driver"
)

const defaultListLimit = 1000

// RangeSQL passes the result of [KeyRange] or [PageRange] to a list function.
const RangeSQL = "decode($1, 'hex'), decode($2, 'hex'), decode($3, 'hex'), $4"

// KeyRange selects one key.
func KeyRange(key string) []string { return []string{Hex(key), Hex(key + "\x00"), "", "1"} }

// PageRange selects a page of [driver.Inspector.List]. UTF-8 has no byte 0xff.
func PageRange(prefix, after string, limit int) []string {
	if limit <= 0 {
		limit = defaultListLimit
	}
	return []string{Hex(prefix), Hex(prefix + "\xff"), Hex(after), Int(limit)}
}

// Holder reads owner, token, mode, TTL, age and remaining time.
func (s *Scanner) Holder() driver.HolderInfo {
	return driver.HolderInfo{
		Owner: s.Hex(), Token: s.Int(), Mode: driver.Mode(s.Int()), TTL: s.Micros(), Held: s.Micros(), Remaining: s.Micros(),
	}
}

// KeyInfos groups sorted rows of key, kind, limit and the cells of [Scanner.Holder].
func KeyInfos(rows []Row, err error) ([]driver.KeyInfo, error) {
	if err != nil {
		return nil, err
	}
	var list []driver.KeyInfo
	for _, row := range rows {
		s := &Scanner{Row: row}
		key, kind, limit, h := s.Hex(), s.Text(), s.Int(), s.Holder()
		if s.Err != nil {
			return nil, s.Err
		}
		if len(list) == 0 || list[len(list)-1].Key != key {
			list = append(list, driver.KeyInfo{Key: key, Limit: int(limit)})
		}
		if info := &list[len(list)-1]; kind == "h" {
			info.Holders = append(info.Holders, h)
		} else {
			info.Waiters = append(info.Waiters, driver.WaiterInfo{Owner: h.Owner, Mode: h.Mode, Waiting: h.Held})
		}
	}
	return list, nil
}
