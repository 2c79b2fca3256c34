package cluster

import (
	"io"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"
)

// A process has exited when stop returns, and its output is kept.
func TestProcess(t *testing.T) {
	shell, err := exec.LookPath("sh")
	if err != nil {
		t.Skip("no shell to run as a process")
	}

	n := &node{dir: t.TempDir()}
	if err := n.start([]string{shell, "-c", "echo started; exec sleep 60"}); err != nil {
		t.Fatal(err)
	}
	if !n.proc.IsRunning() {
		t.Error("the process exited on its own")
	}

	n.stop()
	if n.proc.IsRunning() {
		t.Error("the process is still running after stop")
	}

	n = &node{dir: t.TempDir()}
	if err := n.start([]string{shell, "-c", "echo one; echo two"}); err != nil {
		t.Fatal(err)
	}

	<-n.proc.Exited()
	if got := n.proc.LogTail(); got != "one\ntwo\n" {
		t.Errorf("the log is %q, want both lines", got)
	}
}

// A server does not outlive a benchmark that is killed.
func TestProcess_ExitsWithParent(t *testing.T) {
	const dirVar = "STAVE_BENCH_TEST_DIR"
	if dir := os.Getenv(dirVar); dir != "" {
		n := &node{dir: dir}
		if err := n.start([]string{"sleep", "30"}); err != nil {
			t.Fatal(err)
		}
		syscall.Kill(os.Getpid(), syscall.SIGKILL)
	}

	// The server inherits the write end of the pipe, so a read returns when the server has exited.
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()

	parent := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	parent.Env = append(os.Environ(), dirVar+"="+t.TempDir())
	parent.ExtraFiles = []*os.File{w}
	if out, err := parent.CombinedOutput(); err == nil || parent.ProcessState.ExitCode() != -1 {
		t.Fatalf("the parent was not killed: %v: %s", err, out)
	}

	w.Close()
	r.SetReadDeadline(time.Now().Add(10 * time.Second))
	if _, err := io.ReadAll(r); err != nil {
		t.Errorf("the server is still running: %v", err)
	}
}

// The CPU time agrees with getrusage, within a few scheduler ticks.
func TestCluster_CPUTime(t *testing.T) {
	used := func() time.Duration {
		var u syscall.Rusage
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
			t.Fatal(err)
		}
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}

	const tick = 10 * time.Millisecond
	before := used()
	for before < 20*tick {
		before = used()
	}

	got, err := thisProcess().CPUTime()
	if after := used(); err != nil || got[0] < before-3*tick || got[0] > after+tick {
		t.Errorf("CPUTime() = %s, %v; want between %s and %s", got, err, before, after)
	}
}

// The peak includes memory that has been released.
func TestCluster_PeakResident(t *testing.T) {
	const size = 64 << 20
	b, err := syscall.Mmap(-1, 0, size, syscall.PROT_WRITE, syscall.MAP_ANON|syscall.MAP_PRIVATE|syscall.MAP_POPULATE)
	if err != nil {
		t.Fatal(err)
	}
	if err := syscall.Munmap(b); err != nil {
		t.Fatal(err)
	}

	c := thisProcess()
	now, err := c.Resident()
	peak, errPeak := c.PeakResident()
	if err != nil || errPeak != nil || peak[0] < now[0]+size/2 {
		t.Errorf("Resident() = %d, %v and PeakResident() = %d, %v after releasing %d bytes", now, err, peak, errPeak, size)
	}
}

// thisProcess returns a cluster whose only node is the test's own process.
func thisProcess() *Cluster {
	return &Cluster{nodes: []*node{{pid: os.Getpid()}}}
}

// newSystem accepts every Kind and nothing else.
func TestNewSystem(t *testing.T) {
	for _, k := range Kinds {
		if _, err := newSystem(k, Programs{}); err != nil {
			t.Error(err)
		}
	}
	if _, err := newSystem("consul", Programs{}); err == nil {
		t.Error("an unknown system was accepted")
	}
}

// Packets are never dropped in the host's network namespace, even if the variable is inherited.
func TestSilence_RequiresIsolation(t *testing.T) {
	own, err := os.Readlink(ownNamespace)
	if err != nil {
		t.Skip("no network namespaces")
	}
	for _, host := range []string{"", own} {
		t.Setenv(hostNamespaceVar, host)
		if _, err := new(Cluster).Silence(t.Context(), 0); err == nil {
			t.Errorf("Silence succeeded with %s=%q", hostNamespaceVar, host)
		}
	}
}
