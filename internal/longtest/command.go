package longtest

// CommandLinkFlags returns the -ldflags for a dlm command under test. The quick
// suite pads the command's sub-second timeouts; the long one tests them as shipped.
func CommandLinkFlags() string {
	return "-s -w" + Pick(" -X github.com/go-dlm/dlm/cmd/dlm/internal/timeouts.padding=3s", "")
}
