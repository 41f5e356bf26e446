//go:build !unix

package daemon

// mayWrite leaves the permissions to the first write.
func mayWrite(string) error { return nil }
