package kubelock_test

import (
	"bufio"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	_ "github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/servers"
)

// runner returns a function that prepares "dlm run" on the key k, with a shell script as
// its command. The processes have only a kubeconfig, and work in an empty directory.
func (f *fixture) runner(user string, flags ...string) func(script string) *exec.Cmd {
	home := f.TempDir()
	binary, err := servers.BuildDLM(home)
	f.Must(err)
	env := servers.ChildEnv(home, "KUBECONFIG="+f.ns.Kubeconfig(f.ns.Addr(), user))
	args := append([]string{"--backend=kubernetes://", "--connect-timeout=1m", "run"}, flags...)
	return func(script string) *exec.Cmd {
		cmd := servers.ChildCommand(f.Context(), binary, slices.Concat(args, []string{"k", "--", "sh", "-c", script})...)
		cmd.Env, cmd.Dir = env, home
		return cmd
	}
}

type output struct {
	text    []byte
	written func()
}

func (o *output) Write(text []byte) (int, error) {
	o.text = append(o.text, text...)
	o.written()
	return len(text), nil
}

// crowd has the holder outlast its TTL among many waiting processes.
func crowd(f *fixture) {
	const ttl = 10 * time.Second
	waiters := longtest.Pick(30, 100)
	run, holder := f.runner("token: "+f.user.Token, "--timeout=3m"), f.open(f.url())
	first := f.Acquire(holder, "k", ttl)
	start, failures := time.Now(), make(chan error, waiters)
	var wg, queued sync.WaitGroup
	f.Cleanup(wg.Wait)
	// The processes share their cores with the server, and 100 starts at once would starve it.
	starting := make(chan struct{}, 8)
	for range waiters {
		starting <- struct{}{}
		queued.Add(1)
		out := &output{written: sync.OnceFunc(func() { // the first line says that it waits
			<-starting
			queued.Done()
		})}
		wg.Go(func() {
			defer out.written()
			cmd := run(fmt.Sprintf("mkdir inside && test $DLM_TOKEN -gt %d && rmdir inside", first.Token))
			cmd.Stderr = out
			if err := cmd.Run(); err != nil {
				failures <- fmt.Errorf("%w: %s", err, out.text)
			}
		})
	}
	queued.Wait()
	full, deadline := time.Now(), first.Deadline()
	f.Until("the holder outlasts its TTL", func() bool { return first.Err() != nil || time.Now().After(deadline) })
	f.Held(first)
	f.Until("all waiters are in the queue", func() bool {
		info, err := holder.GetLock(f.Ctx(), "k")
		return len(failures) > 0 || err == nil && len(info.Waiters) == waiters
	})
	released := time.Now()
	f.Release(first)
	wg.Wait()
	f.Logf("the waiters were queued in %v, and served in %v", full.Sub(start), time.Since(released))
	if len(failures) > 0 {
		f.Errorf("%d waiters failed, the first with %v", len(failures), <-failures)
	}
}

// takeOver kills a holder, and then tries once from one new process after another.
func takeOver(f *fixture) {
	const ttl, held = 5 * time.Second, 75
	run := f.runner("token: "+f.user.Token, "-n", "--ttl", ttl.String())
	holder := run("echo $DLM_TOKEN; read line")
	stdin, err := holder.StdinPipe()
	f.Must(err)
	defer stdin.Close()
	stdout, err := holder.StdoutPipe()
	f.Must(err)
	began := time.Now()
	f.Must(holder.Start())
	first, err := bufio.NewReader(stdout).ReadString('\n')
	f.Must(err)
	f.Must(holder.Process.Kill())
	_ = holder.Wait()

	var next []byte
	f.Until("a new process takes over", func() bool {
		time.Sleep(time.Second)
		cmd := run("echo $DLM_TOKEN")
		if next, err = cmd.CombinedOutput(); err != nil && cmd.ProcessState.ExitCode() != held {
			f.Fatalf("dlm run: %v: %s", err, next)
		}
		return err == nil
	})
	token := func(text string) int64 {
		n, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64)
		f.Must(err)
		return n
	}
	if took := time.Since(began); took < ttl || token(string(next)) <= token(first) {
		f.Errorf("token %s followed %s after %v", next, first, took)
	}
}

// pluginDuringJob has a job wait for a renewal. The plugin's tokens expire at once, so dlm
// runs it for every request.
func pluginDuringJob(f *fixture) {
	plugin := filepath.Join(f.TempDir(), "plugin")
	f.write(plugin, `touch ran; echo '{"apiVersion":"client.authentication.k8s.io/v1","kind":"ExecCredential",`+
		`"status":{"expirationTimestamp":"2000-01-01T00:00:00Z","token":"`+f.user.Token+`"}}'`)
	job := f.runner(pluginUser(plugin), "--ttl=15s")("rm ran; until [ -e ran ]; do sleep 0.2; done")
	if out, err := job.CombinedOutput(); err != nil || len(out) > 0 {
		f.Errorf("dlm run: %v: %s", err, out)
	}
}

func daemon(f *fixture) {
	direct, remote := f.open(f.url()), f.open("dlm://"+servers.StartDLMOver(f, f.url()).Addr())
	first := f.Acquire(direct, "k", ttl)
	next := f.Enqueue(remote, "k", ttl, f.waiters(direct, "k"))
	f.Release(first)
	f.Succeeded(first, f.Await(next, "the daemon's client"))
}
