package rpc_test

import (
	"testing"

	"github.com/stavedb/stave/internal/testing/testserver"
)

// Short names for the helpers that nearly every test uses.
var (
	inBubble = testserver.InBubble
	timeout  = testserver.Timeout
	wantCode = testserver.WantCode
)

func must[T any](v T, err error) func(*testing.T) T { return testserver.Must(v, err) }
