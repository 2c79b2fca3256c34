package cluster

import (
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// A stopped process is gone when stop returns, and its output is kept.
func TestProcess(t *testing.T) {
	shell, err := exec.LookPath("sh")
	if err != nil {
		t.Skip("no shell to run as a process")
	}
	dir := t.TempDir()
	p, err := startProcess(dir, "log", []string{shell, "-c", "echo started; exec sleep 60"})
	if err != nil {
		t.Fatal(err)
	}
	if !p.running() {
		t.Error("the process ended by itself")
	}
	if cpu, err := p.processor(); err != nil || cpu > time.Minute {
		t.Errorf("a process that sleeps used %s of processor time, %v", cpu, err)
	}
	p.stop()
	if p.running() {
		t.Error("the process runs after it was stopped")
	}
	q, err := startProcess(dir, "log2", []string{shell, "-c", "echo one; echo two"})
	if err != nil {
		t.Fatal(err)
	}
	<-q.done
	if got := tail(filepath.Join(dir, "log2"), 1); got != "two" {
		t.Errorf("last line is %q, want two", got)
	}
}

// Every system is known, and nothing else is.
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
