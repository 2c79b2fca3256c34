//go:build stave_failpoints

package main

import (
	"os"
	"strconv"
	"strings"

	"github.com/stavedb/stave/internal/consensus/failpoint"
)

// STAVE_FAILPOINT=NAME:N kills this process the Nth time it reaches the failpoint NAME.
var _ = func() bool {
	name, nth, ok := strings.Cut(os.Getenv("STAVE_FAILPOINT"), ":")
	n, err := strconv.ParseInt(nth, 10, 64)
	if ok && err == nil {
		failpoint.Arm(name, n)
	}
	return ok
}()
