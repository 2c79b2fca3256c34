// Package slowsync simulates a slow disk by delaying every fsync and fdatasync of a process tree.
// It uses a seccomp filter (see seccomp_unotify(2)), so it works for any language and does not
// intercept other system calls. It requires Linux 5.19, but not root.
package slowsync

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// CloudDisk is the duration of a sync on a typical network-attached disk.
const CloudDisk = 3500 * time.Microsecond

// Run is like cmd.Run, but each sync of the command and its descendants waits for the delay before
// it is executed. Concurrent syncs wait concurrently. If a descendant outlives the command, its
// syncs fail. Calls cannot be nested.
//
// The calling process should have no other work, because Run permanently raises its scheduling
// priority if it has permission.
func Run(cmd *exec.Cmd, delay time.Duration) error {
	done := make(chan error)
	go func() {
		// A filter cannot be removed, so the thread stays locked and exits with this goroutine.
		runtime.LockOSThread()
		done <- runFiltered(cmd, delay)
	}()
	return <-done
}

func runFiltered(cmd *exec.Cmd, delay time.Duration) error {
	listener, err := filterThread()
	if err != nil {
		return fmt.Errorf("install seccomp filter: %w", err)
	}
	defer unix.Close(listener) //nolint:errcheck // nothing is buffered

	if err := cmd.Start(); err != nil {
		return err
	}

	prioritize()
	if err := serve(listener, cmd.Process.Pid, delay); err != nil {
		killErr := cmd.Process.Kill()
		waitErr := cmd.Wait()
		return errors.Join(fmt.Errorf("delay syncs: %w", err), killErr, waitErr)
	}
	return cmd.Wait()
}

// filterThread reports the syncs of this thread and its future children to the returned descriptor.
// The filter is not a sandbox, so it assumes the native system call numbers.
func filterThread() (listener int, err error) {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the system call number
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}

	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}

	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER |
		unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV | // otherwise, a signal restarts the delay
		unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW // otherwise, some kernels enable slow CPU mitigations
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags,
		uintptr(unsafe.Pointer(&unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})))
	if errno != 0 {
		return 0, errno
	}
	return int(fd), nil
}

// prioritize lets this process preempt others, as a disk's interrupt does. Otherwise, the delay
// grows when all cores are busy. Without permission for real-time scheduling, it requests the
// shortest time slice, which has part of that effect since Linux 6.12.
func prioritize() {
	threads, _ := os.ReadDir("/proc/self/task") // a failure only reduces the accuracy
	for _, thread := range threads {
		id, _ := strconv.Atoi(thread.Name())
		if unix.SchedSetAttr(id, &unix.SchedAttr{Policy: unix.SCHED_RR, Priority: 1}, 0) != nil {
			_ = unix.SchedSetAttr(id, &unix.SchedAttr{Runtime: uint64(100 * time.Microsecond)}, 0)
		}
	}
}

// notification is struct seccomp_notif.
type notification struct {
	id uint64
	_  [72]byte
}

// response is struct seccomp_notif_resp.
type response struct {
	id    uint64
	_     [12]byte
	flags uint32
}

// serve resumes each reported sync after the delay, until the process has exited.
func serve(listener, pid int, delay time.Duration) error {
	exited, err := unix.PidfdOpen(pid, 0)
	if err != nil {
		return err
	}
	defer unix.Close(exited) //nolint:errcheck // read-only

	type call struct {
		id  uint64
		due time.Time
	}

	var queue []call
	for {
		wait := time.Second
		if len(queue) > 0 {
			wait = max(time.Until(queue[0].due), 0)
		}

		// Go's timers fire up to a millisecond late. A raw call also keeps the runtime's monitor
		// thread from waking up for each sync.
		fds := [...]unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}, {Fd: int32(exited), Events: unix.POLLIN}}
		timeout := unix.NsecToTimespec(wait.Nanoseconds())
		_, _, errno := unix.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&fds)), uintptr(len(fds)),
			uintptr(unsafe.Pointer(&timeout)), 0, 0, 0)
		switch {
		case fds[1].Revents != 0:
			return nil
		case fds[0].Revents&unix.POLLIN != 0:
			var n notification
			errno = ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_RECV, &n)
			if errno == 0 {
				queue = append(queue, call{id: n.id, due: time.Now().Add(delay)})
			}
		case len(queue) > 0 && time.Until(queue[0].due) <= 0:
			resume := response{id: queue[0].id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			errno = ioctl(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, &resume)
			if errno != unix.EINTR {
				queue = queue[1:]
			}
		}

		if errno != 0 && errno != unix.EINTR && errno != unix.ENOENT { // ENOENT: the caller is no longer waiting
			return errno
		}
	}
}

func ioctl[T any](fd int, request uintptr, arg *T) unix.Errno {
	_, _, errno := unix.RawSyscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(unsafe.Pointer(arg)))
	return errno
}
