package history

import (
	"encoding/base64"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Cursor returns the [Query.After] that continues after h. Holds are ordered by their start
// in microseconds, their token and their key, all descending, so a cursor is valid in any journal.
func Cursor(h Hold) string {
	return fmt.Sprintf("%d.%d.%s", h.Start.UnixMicro(), h.Token, base64.RawURLEncoding.EncodeToString([]byte(h.Key)))
}

// ParseCursor returns the Start, Token and Key of the hold that [Cursor] got. The error
// matches dlm.ErrInvalid.
func ParseCursor(cursor string) (Hold, error) {
	if parts := strings.Split(cursor, "."); len(parts) == 3 {
		start, startErr := strconv.ParseInt(parts[0], 10, 64)
		token, tokenErr := strconv.ParseInt(parts[1], 10, 64)
		key, keyErr := base64.RawURLEncoding.DecodeString(parts[2])
		if errors.Join(startErr, tokenErr, keyErr) == nil {
			return Hold{Start: time.UnixMicro(start), Token: token, Key: string(key)}, nil
		}
	}
	return Hold{}, invalidError{errors.New("malformed cursor; pass the one from the previous page unchanged")}
}
