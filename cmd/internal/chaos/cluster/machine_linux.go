package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// RunMachine runs the commands of one machine, and returns when they and all of their descendants have exited. The
// cluster signals the whole process group, so a command may be a wrapper such as a script or "go run".
//
// If a command exits without a SIGTERM, RunMachine kills the group, including its own process.
func RunMachine(encoded string) error {
	var commands [][]string
	if err := json.Unmarshal([]byte(encoded), &commands); err != nil {
		return err
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return err
	}

	stopping, release := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer release()

	names := map[int]string{} // by process ID
	for _, words := range commands {
		cmd := exec.Command(words[0], words[1:]...)
		cmd.Stdout = os.Stderr
		cmd.Stderr = os.Stderr
		if err := cmd.Start(); err != nil {
			return killMachine(err)
		}
		names[cmd.Process.Pid] = words[0]
	}

	var failure error
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, 0, nil)
		switch {
		case errors.Is(err, syscall.ECHILD):
			return failure
		case err != nil || names[pid] == "":
			continue // an interrupted wait, or an orphan
		}

		exit := fmt.Errorf("%s exited with code %d", names[pid], status.ExitStatus())
		if status.Signaled() {
			exit = fmt.Errorf("%s was terminated by the signal %q", names[pid], status.Signal())
		}

		Sleep(stopping, time.Second) // the command may have reacted to the signal before this process
		switch {
		case stopping.Err() == nil:
			return killMachine(exit)
		case status.ExitStatus() != 0 && status.Signal() != syscall.SIGTERM:
			failure = exit
		}
	}
}

func killMachine(cause error) error {
	fmt.Fprintln(os.Stderr, cause)
	return errors.Join(cause, syscall.Kill(0, syscall.SIGKILL))
}
