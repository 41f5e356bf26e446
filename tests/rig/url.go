package rig

import "strings"

// PatientURL keeps stalled nodes of a Redis quorum from looking dead. It leaves
// other URLs, and those with parameters, unchanged.
func PatientURL(url string) string {
	if strings.HasPrefix(url, "redis+quorum:") && !strings.Contains(url, "?") {
		return url + "?node_timeout=4s"
	}
	return url
}
