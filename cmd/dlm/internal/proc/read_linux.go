package proc

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
)

// The numbers of the fields of /proc/PID/stat, as in proc(5).
const (
	fieldState   = 3
	fieldParent  = 4
	fieldGroup   = 5
	fieldThreads = 20
	fieldStart   = 22
	fieldIgnored = 33
)

// Read returns the state of a process.
func Read(pid int) (Stat, error) {
	path := "/proc/" + strconv.Itoa(pid) + "/stat"
	data, err := os.ReadFile(path)
	if err != nil {
		return Stat{}, err
	}
	// The second field is the name in parentheses, which may contain anything.
	text := string(data)
	fields := strings.Fields(text[strings.LastIndexByte(text, ')')+1:])
	if len(fields) <= fieldIgnored-fieldState {
		return Stat{}, fmt.Errorf("%s has too few fields", path)
	}
	number := func(field int) int64 {
		n, parseErr := strconv.ParseInt(fields[field-fieldState], 10, 64)
		err = errors.Join(err, parseErr)
		return n
	}
	stat := Stat{
		ID:     ID{Pid: pid, start: uint64(number(fieldStart))},
		Parent: int(number(fieldParent)),
		Group:  int(number(fieldGroup)),
		// The state is that of the first thread, which can exit before the others.
		Ended:   strings.ContainsAny(fields[0], "ZX") && number(fieldThreads) <= 1,
		ignored: uint64(number(fieldIgnored)),
	}
	return stat, err
}
