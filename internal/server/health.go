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

	"github.com/stavedb/stave/internal/base/healthcode"
	"github.com/stavedb/stave/raftnode"
)

// readyWait is how long a readiness probe waits for the node to apply all previously committed
// entries.
const readyWait = time.Second

// notReady lists the codes of the conditions that can make a node not ready.
var notReady = []string{
	healthcode.DiskStalled, healthcode.NoSpace, healthcode.Removed, healthcode.NoLeader, healthcode.SlowNode,
	healthcode.Diverged,
}

// Ready runs the same check as /readyz. The error is nil if the node can serve requests. Otherwise,
// it gives the reason. The peers result is true if the node is only waiting for unreachable peers.
func (s *Server) Ready(ctx context.Context) (peers bool, err error) {
	err = s.checkReady(ctx)
	return s.node.LacksMajority() && !s.certificateInvalid(), err
}

func (s *Server) certificateInvalid() bool { return s.node.TLS() != nil && !s.node.TLS().Valid() }

// checkReady returns nil if the node can serve requests. Otherwise, it returns the reason. If
// a health condition explains why the node is not ready, the reason includes that condition.
func (s *Server) checkReady(ctx context.Context) error {
	if s.isClosing() {
		return fmt.Errorf("node %s is shutting down", s.id)
	}
	if s.certificateInvalid() { // Raft continues on its open connections, but no client can connect
		return fmt.Errorf("node %s: %s: the certificate has expired or is not valid yet", s.id, healthcode.Certificate)
	}

	ctx, cancel := context.WithTimeout(ctx, max(readyWait, 2*s.node.ElectionTimeout()))
	defer cancel()

	ctx, release := s.node.WhileServing(ctx)
	defer release()

	err := s.node.Ready(ctx)
	if err == nil {
		return nil
	}

	health := s.node.Status().Health
	i := slices.IndexFunc(health, func(h raftnode.HealthIssue) bool { return slices.Contains(notReady, h.Code) })
	switch {
	case i < 0:
		return fmt.Errorf("node %s: %w", s.id, err)
	case s.node.TLS() != nil: // probes are unauthenticated, so omit the details
		return fmt.Errorf("node %s: %s: run 'stave cluster status' for details", s.id, health[i].Code)
	default:
		return fmt.Errorf("node %s: %s: %s", s.id, health[i].Code, health[i].Message)
	}
}

// healthService implements the gRPC health checking protocol. It reports the same status for the
// empty service name and for every known service.
type healthService struct {
	healthpb.UnimplementedHealthServer
	server *Server
}

func isKnownService(service string) bool {
	return service == "" || slices.ContainsFunc(Services, func(d *grpc.ServiceDesc) bool {
		return d.ServiceName == service
	})
}

func (h *healthService) checkStatus(ctx context.Context) healthpb.HealthCheckResponse_ServingStatus {
	if h.server.checkReady(ctx) != nil {
		return healthpb.HealthCheckResponse_NOT_SERVING
	}
	return healthpb.HealthCheckResponse_SERVING
}

// Check implements healthpb.HealthServer.
func (h *healthService) Check(
	ctx context.Context, r *healthpb.HealthCheckRequest,
) (*healthpb.HealthCheckResponse, error) {
	if !isKnownService(r.GetService()) {
		return nil, status.Errorf(codes.NotFound, "unknown service %q", r.GetService())
	}
	return &healthpb.HealthCheckResponse{Status: h.checkStatus(ctx)}, nil
}

// healthInterval is how often a health watch checks the node.
const healthInterval = 500 * time.Millisecond

// Watch implements healthpb.HealthServer. It sends the status whenever it changes.
func (h *healthService) Watch(
	r *healthpb.HealthCheckRequest, out grpc.ServerStreamingServer[healthpb.HealthCheckResponse],
) error {
	t := time.NewTicker(healthInterval)
	defer t.Stop()

	last := healthpb.HealthCheckResponse_UNKNOWN
	for {
		cur := healthpb.HealthCheckResponse_SERVICE_UNKNOWN
		if isKnownService(r.GetService()) {
			cur = h.checkStatus(out.Context())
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
		case <-h.server.closing.Done():
			return ClosingError()
		}
	}
}
