package verify

// checkLeftovers checks that releases took effect, and that all keys became free after
// the workload had stopped.
func (t *timeline) checkLeftovers() CheckResult {
	c := CheckResult{Name: CheckLeftovers, Status: Pass}
	t.checkReleases(&c)
	reason := "the run ended first"
	for _, e := range t.events(eventInspect) {
		if e.Outcome != outcomeOK {
			reason = e.Text
			continue
		}
		for _, key := range e.Keys {
			c.report(Fail, "%s still has a holder or waiter %v after the workload stopped", key, rounded(e.At-t.loadEnd))
		}
		return c
	}
	c.report(Unknown, "could not confirm that all keys are free: %s", reason)
	return c
}

// checkReleases finds a store that confirms releases but leaves the locks to expire,
// which the final inspection would wait for. A probe's key is used again only after a
// confirmed release, so it should be free. A few refusals are no violation, because a
// failover can lose each client's latest release.
func (t *timeline) checkReleases(c *CheckResult) {
	probed := map[string]bool{}
	var reused, refused int
	for _, probe := range t.probes {
		if probed[probe.key] {
			reused++
			if probe.failure == outcomeHeld {
				refused++
			}
		}
		probed[probe.key] = true
	}
	if refused > max(reused/2, t.header.Clients) {
		c.report(Fail, "%d of %d probes found their key still held after a confirmed release", refused, reused)
	}
}
