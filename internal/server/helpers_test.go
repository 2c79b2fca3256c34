package server_test

import (
	"testing"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/internal/testing/testserver"
)

// Short names for the helpers that nearly every test uses.
var (
	inBubble = testserver.InBubble
	timeout  = testserver.Timeout
	wantCode = testserver.WantCode
)

func all[M any](t testing.TB, s grpc.ServerStreamingClient[M], err error) []*M {
	t.Helper()
	return testserver.All(t, s, err)
}
