package client

import (
	"context"
	"fmt"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/client/internal/call"
	"github.com/stavedb/stave/client/internal/connection"
	"github.com/stavedb/stave/client/internal/router"
)

type callState = call.State

// State is a snapshot of the client's internal state, for tests.
type State struct {
	callState
	connection.State
}

// State returns the current state of the client.
func (c *Client) State() State {
	s := c.calls.State()
	return State{s, s.Pool}
}

// String returns a multi-line, human-readable summary.
func (s State) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "cluster %q, leader %q at %q\n", s.ClusterID, s.Leader, s.LeaderAddr)
	fmt.Fprintf(&b, "connected to %q at %q, out of %s\n", s.Node, s.Addr, s.Addresses)
	fmt.Fprintf(&b,
		"client %d (registration %d): %d open above %d, %d queued, %d sent, %d pending, reads: %d queued, %d sent\n",
		s.Client, s.Registrations, s.Open, s.Watermark, s.Queued, s.Sent, s.Pending,
		s.ReadsQueued, s.ReadsSent)
	return b.String()
}

// Layout lets the tests with real nodes make the router's read.
func (c *Client) Layout(
	ctx context.Context, table string, names []string, opts ...ReadOption,
) (router.Snapshot, Meta, error) {
	res, err := pb.NewCatalogClient(c).GetLayout(ctx, layoutRequest(table, names, opts...))
	if err != nil {
		return router.Snapshot{}, Meta{}, err
	}
	layout, err := layoutFromProto(res)
	layout.Revision = 0 // the Meta has it
	return layout, metaOf(res.GetHeader()), err
}
