package clock

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestStep(t *testing.T) {
	dir := t.TempDir()
	must(t, Install(dir))
	t.Run("C", func(t *testing.T) {
		checkSteps(t, dir, exec.Command("python3", "-uc", `import sys, time
start = time.monotonic()
for _ in sys.stdin: print(int(time.time()), int(time.monotonic() - start))`))
	})
	t.Run("Go", func(t *testing.T) {
		flags, err := GoFlags(dir)
		must(t, err)
		build := exec.Command("go", append([]string{"build", "-C", "testdata/now", "-buildvcs=false", "-o", dir}, flags...)...)
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		checkSteps(t, dir, exec.Command(filepath.Join(dir, "now")))
	})
}

// checkSteps steps the clock of a program that behaves like testdata/now.
func checkSteps(t *testing.T, dir string, cmd *exec.Cmd) {
	c, err := New(dir, os.Getuid())
	must(t, err)
	c.Attach(cmd)
	in, err := cmd.StdinPipe()
	must(t, err)
	out, err := cmd.StdoutPipe()
	must(t, err)
	must(t, cmd.Start())
	var want time.Duration
	for _, step := range []time.Duration{0, 5 * time.Hour, -8 * time.Hour} {
		c.Step(step)
		want += step
		fmt.Fprintln(in)
		var wall, elapsed int64
		_, err := fmt.Fscanln(out, &wall, &elapsed)
		must(t, err)
		if got := time.Until(time.Unix(wall, 0)).Round(time.Hour); got != want || !c.Observed() {
			t.Errorf("offset = %v, observed %t; want %v", got, c.Observed(), want)
		}
		if elapsed < 0 || elapsed > 3600 {
			t.Errorf("the monotonic clock moved by %d s", elapsed)
		}
	}
	in.Close()
	must(t, cmd.Wait())
	if c.Step(time.Hour); c.Observed() {
		t.Error("a dead process observed a step")
	}
}
