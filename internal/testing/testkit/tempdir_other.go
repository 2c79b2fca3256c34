//go:build !linux

package testkit

func usableAsTempDir(string) bool { return false }
