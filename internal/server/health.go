package server

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/raftnode"
)

// readyWait is how long a probe waits until the node has applied everything that was committed
// before.
const readyWait = time.Second

// notReady are the conditions that explain why a node is not ready.
var notReady = []string{"DISK_STALLED", "NO_SPACE", "REMOVED", "NO_LEADER", catalog.ErrDiverged.String()}

// Ready returns why the node does not serve yet, as /readyz does, or nil if it does. peers says
// that the node only waits for other nodes that do not answer.
func (s *Server) Ready(ctx context.Context) (peers bool, why error) {
	why = s.ready(ctx)
	return s.node.LacksMajority() && !s.certificateInvalid(), why
}

func (s *Server) certificateInvalid() bool { return s.node.TLS() != nil && !s.node.TLS().Valid() }

// ready returns why the node does not serve yet, with the condition that explains it if there is
// one.
func (s *Server) ready(ctx context.Context) error {
	if s.isClosing() {
		return fmt.Errorf("node %s is being closed", s.id)
	}
	if s.certificateInvalid() { // raft continues on its open connections, but no client can connect
		return fmt.Errorf("node %s: CERTIFICATE: the certificate has expired or is not valid yet", s.id)
	}
	ctx, cancel := context.WithTimeout(ctx, max(readyWait, 2*s.node.ElectionTimeout()))
	defer cancel()
	err := s.node.Ready(ctx)
	if err == nil {
		return nil
	}
	health := s.node.Status().Health
	why := slices.IndexFunc(health, func(h raftnode.HealthIssue) bool { return slices.Contains(notReady, h.Code) })
	switch {
	case why < 0:
		return fmt.Errorf("node %s: %w", s.id, err)
	case s.node.TLS() != nil: // probes need no certificate
		return fmt.Errorf("node %s: %s: 'stave cluster status' says more", s.id, health[why].Code)
	default:
		return fmt.Errorf("node %s: %s: %s", s.id, health[why].Code, health[why].Message)
	}
}

// healthService implements the health protocol of grpc. The empty name and the names of all
// services get the same answer.
type healthService struct {
	healthpb.UnimplementedHealthServer
	s *Server
}

func known(service string) bool {
	return service == "" || slices.ContainsFunc(services, func(d *grpc.ServiceDesc) bool { return d.ServiceName == service })
}

func (h *healthService) now(ctx context.Context) healthpb.HealthCheckResponse_ServingStatus {
	if h.s.ready(ctx) != nil {
		return healthpb.HealthCheckResponse_NOT_SERVING
	}
	return healthpb.HealthCheckResponse_SERVING
}

// Check implements healthpb.HealthServer.
func (h *healthService) Check(ctx context.Context, r *healthpb.HealthCheckRequest) (*healthpb.HealthCheckResponse, error) {
	if !known(r.GetService()) {
		return nil, status.Errorf(codes.NotFound, "service %q is not served here", r.GetService())
	}
	return &healthpb.HealthCheckResponse{Status: h.now(ctx)}, nil
}

// healthEvery is how often a health watch checks the node.
const healthEvery = 500 * time.Millisecond

// Watch implements healthpb.HealthServer: it sends every change of the answer.
func (h *healthService) Watch(r *healthpb.HealthCheckRequest, out grpc.ServerStreamingServer[healthpb.HealthCheckResponse]) error {
	t := time.NewTicker(healthEvery)
	defer t.Stop()
	last := healthpb.HealthCheckResponse_UNKNOWN
	for {
		cur := healthpb.HealthCheckResponse_SERVICE_UNKNOWN
		if known(r.GetService()) {
			cur = h.now(out.Context())
		}
		if cur != last {
			if err := out.Send(&healthpb.HealthCheckResponse{Status: cur}); err != nil {
				return err
			}
			last = cur
		}
		select {
		case <-t.C:
		case <-out.Context().Done():
			return out.Context().Err()
		case <-h.s.closing.Done():
			return closingError()
		}
	}
}
