package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// stopTimeout is how long a process may take to stop before it is killed.
const stopTimeout = 15 * time.Second

// SignalContext returns a context that is canceled by the signals after which a benchmark must stop
// its servers and remove their data.
func SignalContext() (context.Context, context.CancelFunc) {
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // handling the signal would defeat nohup
		signals = append(signals, syscall.SIGHUP)
	}
	return signal.NotifyContext(context.Background(), signals...)
}

// process is a server process.
type process struct {
	cmd  *exec.Cmd
	done chan struct{} // closed once the process has been reaped
}

// startProcess starts a binary and appends its output to a file. The process gets its own process
// group, so that Ctrl-C reaches only the benchmark, which then stops its servers cleanly. If the
// benchmark crashes or is killed, the kernel kills the process.
func startProcess(dir, logName string, args []string) (*process, error) {
	log, err := os.OpenFile(filepath.Join(dir, logName), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, fmt.Errorf("open log file for %s: %w", args[0], err)
	}
	defer log.Close() //nolint:errcheck // the process has its own handle

	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = dir
	cmd.Stdout = log
	cmd.Stderr = log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	p := &process{cmd: cmd, done: make(chan struct{})}
	started := make(chan error)
	go func() {
		// Linux sends Pdeathsig when the thread that started the process exits. The lock keeps
		// another goroutine from terminating this thread.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		defer close(p.done)
		err := cmd.Start()
		started <- err
		if err == nil {
			_ = cmd.Wait() // the exit status is irrelevant, because the process is stopped or killed
		}
	}()

	if err := <-started; err != nil {
		return nil, fmt.Errorf("start %s: %w", args[0], err)
	}
	return p, nil
}

func (p *process) running() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

// kill sends SIGKILL and waits for the process to exit.
func (p *process) kill() {
	_ = p.cmd.Process.Kill() // the process may have exited already
	<-p.done
}

// stop sends SIGTERM, and kills the process if it does not exit in time.
func (p *process) stop() {
	_ = p.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-p.done:
	case <-time.After(stopTimeout):
		p.kill()
	}
}

// memory returns a size from the status file of a process, such as VmRSS, in bytes.
func (p *process) memory(field string) (int64, error) {
	kb, err := statusField(fmt.Sprintf("/proc/%d/status", p.cmd.Process.Pid), field)
	return kb << 10, err
}

// statusField returns a number from the status file of a process or thread.
func statusField(path, field string) (int64, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return 0, fmt.Errorf("read %s: %w", field, err)
	}
	for line := range strings.Lines(string(b)) {
		if rest, ok := strings.CutPrefix(line, field+":"); ok {
			return strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(rest), " kB"), 10, 64)
		}
	}
	return 0, fmt.Errorf("read %s: no %s line", path, field)
}

// cpuTime returns the user and system CPU time that a process has used.
func (p *process) cpuTime() (time.Duration, error) {
	clock := int32(^p.cmd.Process.Pid<<3 | 2) // as computed by clock_getcpuclockid(3)
	var used unix.Timespec
	if err := unix.ClockGettime(clock, &used); err != nil {
		return 0, fmt.Errorf("read CPU time: %w", err)
	}
	return time.Duration(used.Nano()), nil
}

// tail returns the last lines of a log. They are included in the error message when a cluster fails
// to start.
func tail(path string, n int) string {
	b, err := os.ReadFile(path)
	if err != nil {
		return ""
	}
	lines := strings.Split(strings.TrimSpace(string(b)), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}
