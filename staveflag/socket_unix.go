//go:build unix

package staveflag

import "golang.org/x/sys/unix"

func isSocket(fd int) bool {
	_, err := unix.Getsockname(fd)
	return err == nil
}
