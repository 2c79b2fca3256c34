//go:build !unix

package staveflag

func isSocket(int) bool { return false }
