package server

import (
	"cmp"
	"slices"
	"strings"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

// Backends rely on package dlm to validate requests. Remote callers can bypass
// it, so this file enforces the preconditions of package driver.

const (
	maxToken    = 1<<53 - 1
	maxLabelLen = 128

	// Short ids, such as counters, would collide between processes.
	minRequestIDLen, maxRequestIDLen = 16, 128
)

func (s *store) checkRequest(client *access.Client, req driver.Request) error {
	lease := driver.Lease{Key: req.Key, Owner: req.Owner, Mode: req.Mode}
	if err := cmp.Or(checkLease(client, lease), apiconv.CheckRequest(req), client.CheckTTL(req.TTL)); err != nil {
		return err
	}
	switch shared := req.Mode == driver.Shared; {
	case req.Limit < 1 || req.Limit > apiconv.MaxPermits:
		return apiconv.Invalidf("permits is %d, must be between 1 and %d", req.Limit, apiconv.MaxPermits)
	case shared && req.Limit > 1:
		return apiconv.Invalidf("permits is %d, must be 1 in shared mode", req.Limit)
	case shared && !s.props.SharedMode:
		return s.unsupported("shared mode")
	case req.Limit > 1 && !s.props.Permits:
		return s.unsupported("permits")
	}
	return nil
}

func checkLease(client *access.Client, lease driver.Lease) error {
	switch {
	case lease.Owner == "":
		return apiconv.Invalidf("owner is missing")
	case lease.Mode > driver.Shared:
		return apiconv.Invalidf("mode must be MODE_EXCLUSIVE or MODE_SHARED")
	}
	return cmp.Or(client.Authorize(access.Acquire, lease.Key), checkName("owner", lease.Owner, apiconv.MaxOwnerLen), checkToken(lease.Token))
}

// checkName refuses spaces and control characters, which stores may use as separators.
func checkName(field, value string, maxLen int) error {
	if strings.ContainsFunc(value, func(r rune) bool { return r <= ' ' || r == 0x7f }) {
		return apiconv.Invalidf("%s must not have spaces or control characters", field)
	}
	return apiconv.CheckText(field, value, maxLen)
}

func checkRequestID(id string) error {
	if len(id) < minRequestIDLen {
		return apiconv.Invalidf("request_id has %d bytes, must have at least %d; use a new random value, such as a UUID, for each acquisition",
			len(id), minRequestIDLen)
	}
	return checkName("request_id", id, maxRequestIDLen)
}

func checkToken(token int64) error {
	if token < 0 || token > maxToken {
		return apiconv.Invalidf("token %d is out of range", token)
	}
	return nil
}

func checkResize(req driver.Request, from int) error {
	if from < 2 || from > apiconv.MaxPermits || req.Limit < 2 || !req.Enqueue {
		return apiconv.Invalidf("a resize needs enqueue, and permits and resize_from between 2 and %d", apiconv.MaxPermits)
	}
	return nil
}

func checkMulti(reqs []driver.Request) error {
	if len(reqs) < 2 || len(reqs) > dlm.MaxMultiKeys {
		return apiconv.Invalidf("acquire_all has %d claims, must have between 2 and %d", len(reqs), dlm.MaxMultiKeys)
	}
	for i, req := range reqs {
		if req.Mode != driver.Exclusive || req.Limit != 1 || req.Enqueue {
			return apiconv.Invalidf("the claims of acquire_all must be exclusive, with one permit and without enqueue")
		}
		if slices.ContainsFunc(reqs[:i], func(r driver.Request) bool { return r.Key == req.Key || r.Owner == req.Owner }) {
			return apiconv.Invalidf("the claims of acquire_all must have distinct keys and owners")
		}
	}
	return nil
}
