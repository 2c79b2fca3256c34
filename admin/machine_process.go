package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/stavedb/stave/catalog"
)

// ReasonServerUnnamed means that a tablet server runs in the process of a machine's node, but is not Machine.Server. The
// code is catalog.ErrInvalidArgument. It is overridden by Machine.NodeOnly.
const ReasonServerUnnamed catalog.Reason = "SERVER_UNNAMED"

// ServersOf returns the tablet servers that have reported to run in the process of a node, in ascending order.
func (a *Admin) ServersOf(ctx context.Context, node string) ([]catalog.ServerID, error) {
	servers, err := a.serversIfRestored(ctx)
	return serversOf(node, servers), err
}

// serversIfRestored returns no servers for a cluster that awaits a restore, whose nodes can already be replaced.
func (a *Admin) serversIfRestored(ctx context.Context) (map[catalog.ServerID]*catalog.Server, error) {
	status, err := a.latestStatus(ctx, false)
	if err != nil || status.GetCluster().GetAwaitsRestore() {
		return nil, err
	}
	return a.servers(ctx)
}

func serversOf(node string, servers map[catalog.ServerID]*catalog.Server) (ids []catalog.ServerID) {
	for id, s := range servers {
		if node != "" && s.Node == node {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// checkSameProcess rejects a machine that contradicts what the servers have reported. After an interrupted replacement,
// the old server may already run with the new node, or the new server with the old node ID.
func checkSameProcess(m, replacement Machine, servers map[catalog.ServerID]*catalog.Server) error {
	if m.Node == "" {
		return nil
	}

	named := servers[m.Server.V]
	if m.Server.Set && named != nil && !slices.Contains([]string{"", m.Node, replacement.Node}, named.Node) {
		return invalidf("tablet server %d runs in the process of node %s, not %s; check the IDs",
			named.ID, named.Node, m.Node)
	}

	for _, id := range serversOf(m.Node, servers) {
		isNewServer := m.Server.Set && replacement.Node == m.Node && replacement.Server == catalog.Some(id)
		isNamed := m.Server == catalog.Some(id) || isNewServer
		switch {
		case m.NodeOnly || isNamed:
		case m.Server.Set && named == nil:
			return invalidf("tablet server %d is not registered, and node %s runs server %d; check the IDs",
				m.Server.V, m.Node, id)
		default:
			return &catalog.Error{Code: catalog.ErrInvalidArgument, Reason: ReasonServerUnnamed, Message: fmt.Sprintf(
				"tablet server %d runs in the process of node %s, so nothing was changed; "+
					"name that server too, or choose only the node", id, m.Node)}
		}
	}
	return nil
}
