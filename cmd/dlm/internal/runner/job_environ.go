package runner

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
)

// EnvParentStore is the variable that tells a nested dlm which store the enclosing dlm run uses.
const EnvParentStore = "DLM_PARENT_STORE"

// envHeld lists the owner values of the enclosing dlm run processes.
const envHeld = "DLM_HELD"

// environ is the environment of the command.
func (j *job) environ() []string {
	// The deadline is a moment on the monotonic clock; the command gets what
	// the wall clock will show then.
	deadline := time.Now().Add(time.Until(j.holding().Deadline())).UTC()
	held := slices.Clone(j.enclosing)
	if !j.cmd.LeaveRunning { // otherwise a descendant may wait for the key, since dlm does not wait for it
		for _, lock := range j.locks() {
			held = append(held, lock.Value)
		}
	}
	vars := []string{
		"DLM_KEY=" + j.lock.Key,
		"DLM_TOKEN=" + strconv.FormatInt(j.lock.Token, 10),
		"DLM_DEADLINE=" + deadline.Format(time.RFC3339Nano),
		envHeld + "=" + strings.Join(held, " "),
	}
	if j.attached == nil {
		vars = append(vars, EnvParentStore+"="+j.env.Store.String())
	}
	vars = append(vars, j.vars...)
	vars = append(vars, j.cmd.Vars...)
	env := slices.DeleteFunc(os.Environ(), func(entry string) bool {
		return slices.ContainsFunc(vars, func(v string) bool {
			return strings.HasPrefix(entry, v[:strings.IndexByte(v, '=')+1])
		})
	})
	return append(env, vars...)
}
