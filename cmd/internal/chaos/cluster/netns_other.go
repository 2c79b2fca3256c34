//go:build !linux

package cluster

import (
	"fmt"
	"os/exec"
)

var errNotLinux = fmt.Errorf("the netns backend: %w: it requires Linux", ErrUnsupported)

// Unshare returns an error that wraps ErrUnsupported.
func Unshare(*exec.Cmd) error { return errNotLinux }

// CheckNamespaces returns an error that wraps ErrUnsupported.
func CheckNamespaces() error { return errNotLinux }

func newNamespaces([]string, *DNS) (fabric, error) { return nil, errNotLinux }

// RunMachine requires Linux.
func RunMachine(string) error { return CheckNamespaces() }
