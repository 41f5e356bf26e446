package redislock_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
)

// The parts of the scripts, as the backend puts them together.
var (
	acquireParts = []string{"server/cancellable", "record", "mark", "acquire_free", "grants", "queue", "admission", "acquire"}
	releaseParts = []string{"record", "mark", "release_free", "grants", "queue", "release"}
	forceParts   = []string{"record", "mark", "grants", "queue", "describe", "force"}
	extendParts  = []string{"record", "grants", "extend"}
)

// general removes the fast path from a script.
func general(t *testing.T, text string) string {
	t.Helper()
	return strings.NewReplacer(luaFiles(t, "acquire_free"), "", luaFiles(t, "release_free"), "").Replace(text)
}

// timed makes a script that reads the clock of the test, and lists what it would
// publish.
func timed(text string) *redis.Script {
	text = strings.ReplaceAll(text, "call('TIME')", "call('HMGET', '{a}clock', 's', 'us')")
	return redis.NewScript(strings.ReplaceAll(text, "redis.pcall('PUBLISH', g.channel,", "redis.pcall('RPUSH', '{a}news',"))
}

// scriptSet is what a lock's record is changed by.
type scriptSet struct {
	record           string
	acquire, release *redis.Script
}

// dump tells all there is of a lock, in words, and until when its record is kept.
var dump = redis.NewScript(`
local all, stays = {}, 0
local h = redis.call('HGETALL', KEYS[1])
for i = 1, #h, 2 do
  local v = h[i + 1]
  if h[i] ~= 'm' and h[i] ~= 'q' then
    local t = {cmsgpack.unpack(v)}
    for j = 1, 9 do
      if h[i] == 'h' and j == 3 then
        stays = t[j]
        t[j] = '-'
      else
        t[j] = type(t[j]) == 'number' and string.format('%.0f', t[j]) or tostring(t[j])
      end
    end
    v = table.concat(t, ' ', 1, 9)
  end
  all[#all + 1] = h[i] .. ': ' .. v
end
table.sort(all)
for i = 2, 3 do
  all[#all + 1] = 'then ' .. i
  for _, v in ipairs(redis.call('ZRANGE', KEYS[i], 0, -1, 'WITHSCORES')) do all[#all + 1] = v end
end
return {string.format('%.0f', stays), all}`)

// The fast paths give the same replies and records as the general code.
func TestSingleFastPaths(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	ctx := t.Context()
	b := r.backend(redislock.Options{})
	l, err := b.Acquire(ctx, driver.Request{Key: "k", Owner: "me", TTL: time.Minute, Limit: 1})
	if err != nil {
		t.Fatal(err)
	}
	batch := []driver.Renewal{{Lease: l}}
	b.Extend(ctx, batch)
	_, err = b.Resize(ctx, driver.Request{Key: "p", Owner: "me", TTL: time.Minute, Limit: 3, Enqueue: true}, 2)
	if err := errors.Join(err, b.Release(ctx, driver.Lease{Key: "p", Owner: "me"})); err != nil {
		t.Fatal(err)
	}
	_, err = b.ForceRelease(ctx, "k", 0)
	if err := errors.Join(err, batch[0].Err, b.Release(ctx, driver.Lease{Key: "k", Owner: "me"})); err != nil {
		t.Fatal(err)
	}
	acquireText, releaseText := source(t, r.admin, acquireParts...), source(t, r.admin, releaseParts...)
	extend, force := timed(source(t, r.admin, extendParts...)), timed(source(t, r.admin, forceParts...))
	resize := timed(acquireText)
	worlds := []scriptSet{
		{"dlm:{a}", timed(acquireText), timed(releaseText)},
		{"gen:{a}", timed(general(t, acquireText)), timed(general(t, releaseText))},
	}
	for _, script := range []*redis.Script{worlds[0].acquire, worlds[0].release, worlds[1].acquire, worlds[1].release, extend, force, resize, dump} {
		if err := script.Load(ctx, r.admin).Err(); err != nil {
			t.Fatal(err)
		}
	}
	seed := longtest.Pick(1, uint64(time.Now().UnixNano()))
	t.Logf("seed %d", seed)
	rnd := rand.New(rand.NewPCG(seed, 0))
	now := time.Now().UnixMicro()
	const keep = 24 * 60 * 60 * 1000
	ttls := []int64{100_000, 1_000_000, 5_000_000}
	const life = 700_000

	full := false
	var history []string
	run := func(what string, script func(*scriptSet) *redis.Script, extending bool, args ...any) any {
		t.Helper()
		history = append(history, fmt.Sprint(now, " ", what, args))
		if len(history) > 40 {
			history = history[1:]
		}
		// All in one round trip.
		var reply [2]*redis.Cmd
		var news [2]*redis.StringSliceCmd
		var state [2]*redis.Cmd
		pipe := r.admin.Pipeline()
		if full {
			// The clock of the test goes on all the same.
			pipe.ConfigSet(ctx, "maxmemory", "0")
		}
		pipe.HSet(ctx, "{a}clock", "s", now/1_000_000, "us", now%1_000_000)
		if full {
			pipe.ConfigSet(ctx, "maxmemory", "1")
		}
		for i := range worlds {
			w := &worlds[i]
			keys := []string{w.record, w.record + ":q", w.record + ":h", w.record + ":t"}
			given := keys
			if extending {
				given = []string{keys[0], keys[2]}
			}
			reply[i] = script(w).EvalSha(ctx, pipe, given, args...)
			news[i] = pipe.LRange(ctx, "{a}news", 0, -1)
			pipe.Del(ctx, "{a}news")
			state[i] = dump.EvalSha(ctx, pipe, keys)
		}
		_, _ = pipe.Exec(ctx) // each answer is looked at
		var saw [2][]any
		for i := range worlds {
			answer, err := reply[i].Result()
			switch {
			case err != nil && strings.Contains(err.Error(), "OOM command not allowed"):
				answer = "memory is short"
			case err != nil:
				t.Fatal(err)
			}
			told, err := news[i].Result()
			if err != nil {
				t.Fatal(err)
			}
			for j := range told {
				told[j] = strings.TrimSuffix(told[j], worlds[i].record)
			}
			is, err := state[i].Slice()
			if err != nil {
				t.Fatal(err)
			}
			stays := is[0].(string)
			if stays != "0" && fmt.Sprint(now+keep*1000-1_000_000) > stays {
				t.Errorf("world %d: the record is kept until %s only, at %d", i, stays, now)
			}
			saw[i] = []any{answer, told, is[1]}
		}
		if !reflect.DeepEqual(saw[0], saw[1]) || t.Failed() {
			t.Fatalf("they differ:\n%v\n%v\nafter\n%s", saw[0], saw[1], strings.Join(history, "\n"))
		}
		return saw[0][0]
	}
	holders := func() map[string]string {
		held := map[string]string{}
		list, err := redis.NewScript(`
			local list = {}
			local h = redis.call('HGETALL', KEYS[1])
			for i = 1, #h, 2 do
			  local t = {cmsgpack.unpack(h[i] ~= 'm' and h[i] ~= 'q' and h[i + 1] or '')}
			  if h[i] == 'h' and t[9] then
			    list[#list + 1] = t[9]
			    list[#list + 1] = string.format('%.0f', t[5])
			  elseif string.sub(h[i], 1, 1) == 'o' then
			    list[#list + 1] = string.sub(h[i], 2)
			    list[#list + 1] = string.format('%.0f', t[1])
			  end
			end
			return list`).Run(ctx, r.admin, []string{worlds[0].record}).StringSlice()
		if err != nil {
			t.Fatal(err)
		}
		for i := 0; i < len(list); i += 2 {
			held[list[i]] = list[i+1]
		}
		return held
	}
	acquire := func(s *scriptSet) *redis.Script { return s.acquire }
	release := func(s *scriptSet) *redis.Script { return s.release }
	always := func(s *redis.Script) func(*scriptSet) *redis.Script {
		return func(*scriptSet) *redis.Script { return s }
	}

	var mode string
	var calm bool
	for n := range longtest.Pick(500, 20_000) {
		if n%50 == 0 {
			// A while in which most agree on what they want.
			mode = []string{"x1", "x2", "x3", "x3", "x5", "s1"}[rnd.IntN(6)]
			calm = rnd.IntN(2) == 0
			if full {
				full = false
				r.setMemory(0)
			} else if rnd.IntN(10) == 0 {
				full = true
				r.setMemory(1)
			}
		}
		switch p := rnd.IntN(100); {
		case p < 70 || calm:
			now += rnd.Int64N(20_000)
		case p < 90:
			now += rnd.Int64N(400_000)
		case p < 96:
			now += rnd.Int64N(6_000_000)
		case p < 98:
			now -= rnd.Int64N(50_000)
		case p < 99:
			now -= rnd.Int64N(20_000_000)
		}
		owner := fmt.Sprint("owner", rnd.IntN(9))
		kind := mode
		if mode == "s1" && rnd.IntN(4) == 0 {
			kind = "x1"
		} else if rnd.IntN(20) == 0 {
			kind = []string{"x1", "x2", "x3", "s1"}[rnd.IntN(4)]
		}
		ttl := ttls[rnd.IntN(len(ttls))]
		if calm {
			ttl = ttls[2]
		}
		held := holders()
		names := make([]string, 0, len(held))
		for name := range held {
			names = append(names, name)
		}
		slices.Sort(names)
		token := "0"
		if len(names) > 0 && rnd.IntN(10) > 0 {
			if p := rnd.IntN(100); p > 50 {
				owner = names[rnd.IntN(len(names))]
			}
			token = held[owner]
			if token == "" || rnd.IntN(20) == 0 {
				token = "7"
			}
		}
		switch p := rnd.IntN(100); {
		case p < 50:
			args := []any{owner, ttl, "ch" + owner, keep, kind, life}
			if rnd.IntN(8) == 0 {
				args[5] = 0
			} else if rnd.IntN(8) == 0 {
				args = append(args, "wake")
			}
			run("acquire", acquire, false, args...)
		case p < 90:
			run("release", release, false, owner, token, keep)
		case p < 92 && mode != "x1" && mode != "s1":
			kind := fmt.Sprint("x", 2+rnd.IntN(4))
			run("resize", always(resize), false, owner, ttl, "ch"+owner, keep, kind, life, "", mode)
			mode = kind
		case p < 98:
			run("extend", always(extend), true, keep, owner, token, ttl)
		default:
			run("force", always(force), false, token, keep)
		}
	}
}

// The fast paths also agree with the general code where the retention differs between calls.
func TestSingleFastPathsRetention(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	ctx := t.Context()
	must(t, r.admin.HSet(ctx, "{a}clock", "s", time.Now().Unix(), "us", 0).Err())
	acquire, release := luaSource(t, acquireParts[1:]...), luaSource(t, releaseParts...)
	worlds := []scriptSet{
		{"dlm:{a}", timed(acquire), timed(release)},
		{"gen:{a}", timed(general(t, acquire)), timed(general(t, release))},
	}
	hour, day := time.Hour.Milliseconds(), (24 * time.Hour).Milliseconds()
	retentions := []int64{-1, -hour, day}
	for n := range 81 {
		sequence := []int64{retentions[n%3], retentions[n/3%3], retentions[n/9%3], retentions[n/27]}
		var saw [2][]any
		for i, w := range worlds {
			record := fmt.Sprint(w.record, n)
			keys := []string{record, record + ":q", record + ":h", record + ":t"}
			run := func(script *redis.Script, args ...any) any {
				reply, err := script.Run(ctx, r.admin, keys, args...).Result()
				state, dumpErr := dump.Run(ctx, r.admin, keys).Result()
				must(t, errors.Join(err, dumpErr))
				saw[i] = append(saw[i], reply, state)
				return reply
			}
			for pair := range slices.Chunk(sequence, 2) {
				token := run(w.acquire, "holder", time.Hour.Microseconds(), "", pair[0], "x1", 0)
				run(w.acquire, "other", time.Hour.Microseconds(), "", pair[1], "x1", 0)
				run(w.release, "holder", token, pair[1])
			}
		}
		if !reflect.DeepEqual(saw[0], saw[1]) {
			t.Fatalf("with retentions %v:\nfast    %v\ngeneral %v", sequence, saw[0], saw[1])
		}
	}
}

// setMemory sets how much the server may use, 0 for as much as it likes.
func (r *rig) setMemory(n int) {
	r.Helper()
	if err := r.admin.ConfigSet(r.Context(), "maxmemory", fmt.Sprint(n)).Err(); err != nil {
		r.Fatal(err)
	}
}
