package sqljournal

import (
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/go-dlm/dlm/internal/storeurl"
)

// Params are the URL parameters of every journal.
var Params = []string{"max_age", "max_size", "rate"}

// TakeParams takes [Params] from a URL.
func TakeParams(u *storeurl.URL) (retention Retention, rate int) {
	retention.MaxAge = u.Duration("max_age", time.Minute, 100*365*24*time.Hour)
	retention.MaxSize = TakeSize(u, "max_size")
	return retention, u.Int("rate", 1, 1_000_000)
}

var sizePattern = regexp.MustCompile(`^(\d{1,6}(?:\.\d+)?) ?([MGT])(?:I?B)?$`)

// TakeSize takes a size of at least 1MB, which is 2^20 bytes. It returns 0 if the parameter is absent.
func TakeSize(u *storeurl.URL, name string) int64 {
	text, ok := u.Take(name)
	if !ok {
		return 0
	}
	var size int64
	if match := sizePattern.FindStringSubmatch(strings.ToUpper(text)); match != nil {
		number, _ := strconv.ParseFloat(match[1], 64) // the pattern has checked it
		size = int64(number * float64(int64(1)<<(20+10*strings.Index("MGT", match[2]))))
	}
	if size < 1<<20 {
		u.Failf("parameter %s is %q, must be a size of at least 1MB, such as 512MB or 2GB", name, text)
	}
	return size
}
