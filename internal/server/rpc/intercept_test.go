package rpc_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// The message is malformed, so the server would return a different error if it decoded the message
// before authenticating the caller.
func TestAuthenticate_BeforeDecoding(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		for service, info := range s.Nodes[0].Srv.API.ServiceInfo() {
			if strings.HasPrefix(service, "grpc.health.") {
				continue
			}

			conn := s.Conn(s.Nodes[0], "")
			for _, m := range info.Methods {
				time.Sleep(time.Second) // the audit log limits the rate of rejections
				method := "/" + service + "/" + m.Name
				err := conn.Invoke(s.Ctx(), method, raw("\xff"), &pb.WriteResponse{}, grpc.ForceCodecV2(rawCodec{}))
				wantCode(t, err, catalog.ErrAuthenticate)
				if l := s.Log.Lines(t); len(l) != 1 || l[0]["method"] != method {
					t.Errorf("%s: audit records = %v, want one for this method", method, l)
				}
			}
		}
	})
}
