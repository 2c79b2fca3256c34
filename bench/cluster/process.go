package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/stavedb/stave/internal/testing/testproc"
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

// start runs a command line in the node's directory. The process gets its own process group, so that
// Ctrl-C reaches only the benchmark, which then stops its servers cleanly.
func (n *node) start(args []string) error {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir = n.dir
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	proc, err := testproc.Start(cmd, n.logPath())
	if err != nil {
		return fmt.Errorf("start %s: %w", args[0], err)
	}

	n.proc = proc
	n.pid = proc.PID()
	return nil
}

func (n *node) logPath() string { return filepath.Join(n.dir, "server.log") }

// stop sends SIGTERM, and kills the process if it does not exit in time.
func (n *node) stop() {
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	_ = n.proc.Stop(ctx, syscall.SIGTERM) // the process has exited either way
}

func (n *node) memory(field string) (int64, error) { return ProcessMemory(n.pid, field) }

// ProcessMemory returns a size from the status file of a process, such as VmRSS, in bytes.
func ProcessMemory(pid int, field string) (int64, error) {
	kb, err := statusField(fmt.Sprintf("/proc/%d/status", pid), field)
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

// ProcessCPUTime returns the user and system CPU time that a process has used.
func ProcessCPUTime(pid int) (time.Duration, error) {
	clock := int32(^pid<<3 | 2) // as computed by clock_getcpuclockid(3)
	var used unix.Timespec
	if err := unix.ClockGettime(clock, &used); err != nil {
		return 0, fmt.Errorf("read CPU time: %w", err)
	}
	return time.Duration(used.Nano()), nil
}
