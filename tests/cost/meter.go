package cost

import (
	"encoding/json"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/redis/go-redis/v9"
)

// Guard checks the costs of stores. It is safe for concurrent use.
type Guard struct {
	program func() (path string, err error)
}

// NewGuard returns a guard that lasts as long as the test. Its first check builds the command pairs.
func NewGuard(t *testing.T) *Guard {
	path := filepath.Join(t.TempDir(), "pairs")
	return &Guard{sync.OnceValues(func() (string, error) {
		build := exec.Command("go", "build", "-race=false", "-trimpath", "-buildvcs=false", "-ldflags=-s -w", "-o", path, "../cost/pairs")
		if output, err := build.CombinedOutput(); err != nil {
			return "", fmt.Errorf("building the command pairs: %w: %s", err, output)
		}
		return path, nil
	})}
}

// meter is a running command pairs.
type meter struct {
	t         *testing.T
	requests  io.Writer
	responses *json.Decoder
	redis     []*redis.Client // one for each Redis server
}

var address = regexp.MustCompile(`127\.0\.0\.1:\d+`)

func (g *Guard) startMeter(t *testing.T, url string) *meter {
	path, err := g.program()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(path, url)
	cmd.Stderr = t.Output()
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = stdin.Close() // ends the command
		if err := cmd.Wait(); err != nil {
			t.Errorf("pairs: %v", err)
		}
	})
	m := &meter{t: t, requests: stdin, responses: json.NewDecoder(stdout)}
	if strings.HasPrefix(url, "redis") {
		for _, addr := range address.FindAllString(url, -1) {
			c := redis.NewClient(&redis.Options{Addr: addr, ReadTimeout: -1})
			t.Cleanup(func() { _ = c.Close() })
			m.redis = append(m.redis, c)
		}
	}
	return m
}

// round lets the callers make a pair each.
func (m *meter) round(callers int) (c counts) {
	before := m.redisCommands()
	if _, err := fmt.Fprintln(m.requests, callers); err != nil {
		m.t.Fatalf("pairs: %v", err)
	}
	if err := m.responses.Decode(&c); err != nil {
		m.t.Fatalf("pairs: %v", err)
	}
	c["commands"] += m.redisCommands() - before
	return c
}

var commandStat = regexp.MustCompile(`cmdstat_([^:]+):calls=(\d+)`)

// redisCommands returns how many commands the Redis servers have run, except for its own.
func (m *meter) redisCommands() (total int64) {
	for _, c := range m.redis {
		stats, err := c.Info(m.t.Context(), "commandstats").Result()
		if err != nil {
			m.t.Fatal(err)
		}
		for _, match := range commandStat.FindAllStringSubmatch(stats, -1) {
			calls, _ := strconv.ParseInt(match[2], 10, 64) // the pattern admits only digits
			if match[1] != "info" {
				total += calls
			}
		}
	}
	return total
}
