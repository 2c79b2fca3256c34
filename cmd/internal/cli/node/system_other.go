//go:build !unix

package node

import "os"

// A node does not start on these systems. The functions only let the other commands compile.

func failBackgroundReads() {}

func isInForeground(*os.File) bool { return false }
