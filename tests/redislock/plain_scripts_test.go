package redislock_test

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/internal/longtest"
)

// onTestClock precedes a script. TIME returns the first argument, which it removes, and the
// expiries of keys go into the hash "expiries" as times on that clock.
const onTestClock = `
local real, micros = redis, table.remove(ARGV, 1) + 0
local function call(command, key, ...)
  if command == 'TIME' then return {math.floor(micros / 1000000), micros % 1000000} end
  if command == 'PEXPIRE' and real.call('PEXPIRE', key, 3600000) == 1 then
    return real.call('HSET', 'expiries', key, string.format('%.0f', math.ceil(micros / 1000) + ...))
  end
  return real.call(command, key, ...)
end
local redis = {call = call, pcall = real.pcall}
`

// hashesAt deletes the keys that have expired at a time, and returns the contents and the
// expiry of the others.
var hashesAt = redis.NewScript(`
local all = {}
for i, key in ipairs(KEYS) do
  local expiry = redis.call('HGET', 'expiries', key)
  if expiry and expiry * 1000 < ARGV[1] + 0 then redis.call('DEL', key) end
  local fields = redis.call('HGETALL', key)
  table.sort(fields)
  all[i] = #fields > 0 and {fields, redis.call('PTTL', key) > 0 and expiry} or 'none'
end
return all`)

// messagePack packs strings and integers.
func messagePack(values ...any) (packed []byte) {
	for _, value := range values {
		switch value := value.(type) {
		case string:
			packed = append(append(packed, 0xd9, byte(len(value))), value...)
		case int64:
			packed = binary.BigEndian.AppendUint64(append(packed, 0xd3), uint64(value))
		}
	}
	return packed
}

// plainCall is an acquisition or a release of one of the locks of a plainModel.
type plainCall struct {
	lock                  int
	owner, ttl, kind      string
	token, retention      int64
	acquires, wantsTicket bool
}

// plainModel keeps each lock twice: the plain scripts serve the prefix "plain", and the
// general ones the prefix "general".
type plainModel struct {
	*rig
	acquire, release, acquirePlain, releasePlain *redis.Script

	now   int64
	bound string
}

const plainModelLocks = 10

func newPlainModel(t *testing.T) *plainModel {
	script := func(parts ...string) *redis.Script {
		return redis.NewScript(onTestClock + luaFiles(t, "server/clock") + luaFiles(t, parts...))
	}
	// The plain scripts come from the backend and not from their files, so that they have a
	// mutant's change.
	r := newRig(t, nil)
	c := r.client(redis.Options{})
	w, b := watchMerges(c), backend(t, c, redislock.Options{})
	r.until("both plain scripts are sent", func() bool {
		mergePairs(t, b)
		return w.acquireSource.Load() != nil && w.releaseSource.Load() != nil
	})
	sent := func(source *string) *redis.Script {
		return redis.NewScript(onTestClock + "local function timed()\n" + *source + "end\nreturn timed()[2]")
	}
	return &plainModel{
		rig: r, now: time.Now().UnixMicro(), acquire: script(acquireParts[1:]...), release: script(releaseParts...),
		acquirePlain: sent(w.acquireSource.Load()), releasePlain: sent(w.releaseSource.Load()),
	}
}

// keys lets the locks share marks, as those of one cluster slot do.
func (m *plainModel) keys(prefix string, lock int) []string {
	record := fmt.Sprint(prefix, ":", lock)
	return []string{record, record + ":q", record + ":h", fmt.Sprint(prefix, ":mark", lock%7)}
}

func (m *plainModel) run(script *redis.Script, keys []string, args ...any) any {
	m.Helper()
	reply, err := script.Run(m.Context(), m.admin, keys, slices.Concat([]any{m.now}, args, []any{m.bound})...).Result()
	must(m.T, err)
	return reply
}

func (m *plainModel) alone(prefix string, c plainCall) any {
	if !c.acquires {
		return m.run(m.release, m.keys(prefix, c.lock), c.owner, c.token, c.retention)
	}
	lifetime := 0
	if c.wantsTicket {
		lifetime = 2_000_000
	}
	return m.run(m.acquire, m.keys(prefix, c.lock), c.owner, c.ttl, "channel", c.retention, c.kind, lifetime)
}

// merged runs calls in a plain script. The records of the first ones are kept.
func (m *plainModel) merged(calls []plainCall, kept int, multiKey int64) []any {
	first := calls[0]
	args := []any{first.retention, int64(kept), multiKey}
	if first.acquires {
		args = append(args, "channel", map[bool]int64{true: 1}[first.wantsTicket])
	}
	var records, cancelled, marks []string
	for _, c := range calls {
		keys := m.keys("plain", c.lock)
		records, cancelled, marks = append(records, keys[0]), append(cancelled, keys[0]+":c"), append(marks, keys[3])
		if c.acquires {
			args = append(args, c.owner, c.ttl)
		} else {
			args = append(args, c.owner, c.token)
		}
	}
	if !first.acquires {
		return m.run(m.releasePlain, append(records, "spare"), messagePack(args...)).([]any)
	}
	return m.run(m.acquirePlain, slices.Concat(records, cancelled, marks, []string{"spare"}), messagePack(args...)).([]any)
}

// compare requires that both copies of each record and mark have the same bytes and expiry.
func (m *plainModel) compare(after any) {
	m.Helper()
	var keys []string
	for _, prefix := range []string{"plain", "general"} {
		for lock := range plainModelLocks {
			keys = append(keys, m.keys(prefix, lock)[0], m.keys(prefix, lock)[3])
		}
	}
	state, err := hashesAt.Run(m.Context(), m.admin, keys, m.now).Slice()
	must(m.T, err)
	for i := range len(keys) / 2 {
		if plain, general := state[i], state[len(keys)/2+i]; !reflect.DeepEqual(plain, general) {
			m.Fatalf("%s at %d, after %+v:\nplain   %q\ngeneral %q", keys[i], m.now, after, plain, general)
		}
	}
}

// The plain scripts give the same replies as the general ones, leave the same bytes and
// expiries, and write nothing for a call that they decline. The clock stands still, runs, and
// is set back and forward, and the client may not have noticed that yet.
func TestPlainScriptsAgree(t *testing.T) {
	t.Parallel()
	m := newPlainModel(t)
	seed := longtest.Pick(1, uint64(time.Now().UnixNano()))
	t.Logf("seed %d", seed)
	rnd := rand.New(rand.NewPCG(seed, 0))
	pick := func(values ...int64) int64 { return values[rnd.IntN(len(values))] }
	const second, hour = 1_000_000, 3600_000_000
	holders, outcomes := map[int]plainCall{}, map[string]int{}
	for step := range longtest.Pick(500, 20_000) {
		before := m.now
		m.now += pick(0, 1, 50, 20_000, 20_000, 20_000)
		if rnd.IntN(8) == 0 {
			m.now += pick(-30, -5*second, 5*second, 11*second, 40*second, 100*second, 4*hour)
		}
		m.bound = strconv.FormatInt(pick(before, m.now), 10)
		m.compare("the passing of time")

		calls := make([]plainCall, 1+rnd.IntN(6))
		kept, standard := rnd.IntN(len(calls)+1)*rnd.IntN(2), pick(-30_000, -30_000, -30_000, 60_000)
		acquires, wantsTicket := rnd.IntN(5) < 2, rnd.IntN(8) == 0
		for i := range calls {
			c := plainCall{
				lock: rnd.IntN(plainModelLocks), owner: fmt.Sprint(strings.Repeat("o", int(pick(1, 1, 40))), step, "-", i),
				ttl: fmt.Sprint(pick(10*second, 10*second, 1_234_567)), kind: "x1", token: 7, retention: -1, acquires: acquires, wantsTicket: wantsTicket,
			}
			if holder, ok := holders[c.lock]; ok && acquires == (rnd.IntN(10) == 0) {
				c.owner, c.token = holder.owner, holder.token
				if rnd.IntN(10) == 0 {
					c.token++
				} else if rnd.IntN(10) == 0 {
					c.owner += "x"
				}
			}
			if i < kept {
				c.retention = standard
			}
			calls[i] = c
		}
		check := func(c plainCall, got any) {
			if want := m.alone("general", c); !reflect.DeepEqual(got, want) {
				t.Fatalf("step %d, %+v: got %v, want %v", step, c, got, want)
			}
			if token, granted := got.(int64); granted && c.acquires {
				c.token = token
				holders[c.lock] = c
			}
		}
		var declined []plainCall
		for i, reply := range m.merged(calls, kept, pick(0, 1, 1)) {
			outcomes[fmt.Sprintf("acquires=%v declined=%v %T", acquires, reply == int64(0), reply)]++
			if reply == int64(0) {
				declined = append(declined, calls[i])
			} else {
				check(calls[i], reply)
			}
		}
		m.compare(calls)
		for _, c := range declined {
			check(c, m.alone("plain", c))
		}
		if rnd.IntN(20) == 0 {
			c := plainCall{lock: rnd.IntN(plainModelLocks), owner: fmt.Sprint(step), ttl: "10000000", kind: "s1", retention: standard, acquires: true}
			check(c, m.alone("plain", c))
		}
	}
	// These are grants, refusals and releases, and the declined calls of both scripts.
	t.Log(outcomes)
	if len(outcomes) != 5 {
		t.Error("not every outcome has occurred")
	}
}
