//go:build !linux

package testdir

func usable(string) bool { return false }
