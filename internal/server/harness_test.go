package server_test

import (
	"testing"

	"google.golang.org/grpc"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

func TestMain(m *testing.M) {
	testkit.SpeedUp()
	m.Run()
}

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

// wantStreamError reads a stream to its end and checks that it fails with the given code.
func wantStreamError[M any](t *testing.T, s grpc.ServerStreamingClient[M], code catalog.Code) {
	t.Helper()
	for {
		if _, err := s.Recv(); err != nil {
			wantCode(t, err, code)
			return
		}
	}
}
