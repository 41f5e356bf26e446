package servers

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// seccompNotification is struct seccomp_notif: see seccomp_unotify(2).
type seccompNotification struct {
	id uint64
	_  [72]byte
}

// seccompResponse is struct seccomp_notif_resp.
type seccompResponse struct {
	id    uint64
	_     [12]byte
	flags uint32
}

// start forks from a thread with a seccomp filter, which the child inherits.
// The thread lives as long as the child, whose Pdeathsig refers to it.
func (d *Disk) start(cmd *exec.Cmd) error {
	started := make(chan error, 1)
	goOnSpareThread(func() { // a filter cannot be removed
		listener, err := interceptSyncs()
		if err != nil {
			started <- fmt.Errorf("servers: installing a seccomp filter: %w", err)
			return
		}
		defer unix.Close(listener)
		if err := cmd.Start(); err != nil {
			started <- err
			return
		}
		child, err := unix.PidfdOpen(cmd.Process.Pid, 0)
		if err != nil {
			started <- errors.Join(fmt.Errorf("servers: pidfd_open: %w", err), cmd.Process.Kill(), cmd.Wait())
			return
		}
		defer unix.Close(child)
		started <- nil
		d.delaySyncs(listener, child)
	})
	return <-started
}

// goOnSpareThread runs f on a thread that ends with it. The thread has no children
// yet, because its end would kill those that have a Pdeathsig.
func goOnSpareThread(f func()) {
	found := make(chan struct{})
	go func() {
		runtime.LockOSThread()
		children, _ := os.ReadFile("/proc/thread-self/children")
		if len(children) == 0 && unix.Gettid() != os.Getpid() {
			close(found)
			f()
			return
		}
		defer runtime.UnlockOSThread()
		goOnSpareThread(f) // on another thread, as this one is taken
		close(found)
	}()
	<-found
}

// interceptSyncs makes the syncs of this thread and its children wait for a
// response on the returned descriptor.
func interceptSyncs() (listener int, err error) {
	const jumpIfEqual = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the system call
		{Code: jumpIfEqual, K: unix.SYS_FSYNC, Jt: 2},
		{Code: jumpIfEqual, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP,
		unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_NEW_LISTENER, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, errno
	}
	return int(fd), nil
}

// delaySyncs responds to notifications until the child exits.
func (d *Disk) delaySyncs(listener, child int) {
	var held sync.WaitGroup
	defer held.Wait()
	exited := make(chan struct{})
	defer close(exited)
	for {
		fds := []unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}, {Fd: int32(child), Events: unix.POLLIN}}
		if _, err := unix.Poll(fds, -1); errors.Is(err, unix.EINTR) {
			continue
		} else if err != nil || fds[1].Revents != 0 {
			return
		}
		// Both calls fail if a signal has interrupted the sync. It is then restarted.
		var call seccompNotification
		if ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_RECV, &call) {
			held.Go(func() {
				d.hold(exited)
				ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, &seccompResponse{id: call.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE})
			})
		}
	}
}

func ioctl[T seccompNotification | seccompResponse](fd int, request uintptr, arg *T) (ok bool) {
	for {
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(unsafe.Pointer(arg)))
		if errno != unix.EINTR {
			return errno == 0
		}
	}
}
