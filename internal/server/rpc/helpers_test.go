package rpc_test

import (
	"github.com/stavedb/stave/internal/testing/testserver"
)

// Short names for the helpers that nearly every test uses.
var (
	inBubble = testserver.InBubble
	timeout  = testserver.Timeout
	wantCode = testserver.WantCode
)
