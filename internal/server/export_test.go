package server

import (
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/protocol/wire"
)

const (
	MaxAuditedRejections = maxAuditedRejections
	MaxReadsPerMessage   = maxReadsPerMessage
	MessageCommands      = messageCommands
	MaxLayout            = maxLayout
)

var (
	FragmentBytes = fragmentBytes.Get()
	PastChunk     = pastChunk.Get()
	MaxSpools     = maxSpools.Get()
)

var Requirements = requirements

func (n requirement) ComputeScope(st *state.State, req any) {
	if n.scope != nil {
		n.scope(st, &Caller{}, req)
	}
}

func (s *Server) AuthorizeAt(st *state.State, c *Caller, req any) (*catalog.Principal, error) {
	return s.authorizeAt(st, c, req)
}

func (s *Server) SetMaxRequests(n int) {
	s.cfg.MaxRequestsPerSecond = n
	s.requests = newRateLimiter(n)
}

// EmptyResponse returns the response to a write in an empty state.
func EmptyResponse(req wire.Request) proto.Message {
	return writeResult{view: view{State: state.New()}, result: &pb.Result{}}.response(req)
}

// HasAuditRule reports whether the requirement says when its request is audited.
func (n requirement) HasAuditRule() bool { return n.audit != 0 }

func (n requirement) IsLocal() bool { return n.local }

func (n requirement) IsAlwaysAudited() bool { return n.audit == always }

func (n requirement) IsPrivileged() bool {
	return n.role == catalog.Admin || n.role == catalog.Operator
}
