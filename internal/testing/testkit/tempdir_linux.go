package testkit

import "golang.org/x/sys/unix"

func usableAsTempDir(dir string) bool {
	var fs unix.Statfs_t
	return unix.Access(dir, unix.W_OK|unix.X_OK) == nil && unix.Statfs(dir, &fs) == nil &&
		fs.Flags&unix.ST_NOEXEC == 0 && fs.Bavail*uint64(fs.Bsize) >= minFreeBytes
}
