package doctor_test

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/doctor"
)

func TestClock(t *testing.T) {
	for name, tt := range map[string]struct {
		offset, delay time.Duration
		gain          float64
		err           error
		want          driver.Severity
		text          string
	}{
		"ahead":           {offset: time.Hour, want: driver.SeverityOK, text: "1h0m0s ahead"},
		"a little behind": {offset: -time.Second, want: driver.SeverityOK, text: "1s behind"},
		"a little fast":   {gain: 0.009, want: driver.SeverityOK},
		"slow responses":  {delay: 6 * time.Second, want: driver.SeverityOK, text: "±3s"},
		"behind":          {offset: -35 * time.Second, want: driver.SeverityWarning, text: "35s behind"},
		"fast":            {gain: 0.083, want: driver.SeverityWarning, text: "8.3% faster"},
		"unreadable":      {err: io.EOF, want: driver.SeverityUnknown},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			var r doctor.Report
			r.Clock(t.Context(), func(context.Context) (time.Time, error) {
				defer time.Sleep(tt.delay)
				gained := time.Duration(tt.gain * float64(time.Since(start)))
				return time.Now().Add(tt.offset + gained), tt.err
			})
			if f := r.Findings[0]; f.Severity != tt.want || !strings.Contains(f.Detail, tt.text) {
				t.Errorf("%s: got %+v", name, f)
			}
		})
	}
}
