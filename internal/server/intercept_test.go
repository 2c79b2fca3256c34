package server

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// The message is malformed, so the server would return a different error if it decoded the message
// before authenticating the caller.
func TestAuthenticate_BeforeDecoding(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 1)
		for service, info := range s.nodes[0].srv.grpc.GetServiceInfo() {
			if strings.HasPrefix(service, "grpc.health.") {
				continue
			}
			conn := s.conn(s.nodes[0], "")
			for _, m := range info.Methods {
				time.Sleep(time.Second / maxAuditedRejections)
				method := "/" + service + "/" + m.Name
				err := conn.Invoke(s.ctx(), method, raw("\xff"), &pb.WriteResponse{}, grpc.ForceCodecV2(rawCodec{}))
				wantCode(t, err, catalog.ErrAuthenticate)
				if l := s.log.lines(t); len(l) != 1 || l[0]["method"] != method {
					t.Errorf("%s: audit records = %v, want one for this method", method, l)
				}
			}
		}
	})
}
