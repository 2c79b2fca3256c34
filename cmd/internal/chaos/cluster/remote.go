package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/client"
)

// Remote is an existing cluster that is reachable only through its API. Its nodes are named by
// their addresses.
type Remote struct {
	endpoints []string
	opts      []client.Option
	observer  *client.Client
}

// Connect returns the cluster at the given API addresses. It returns an error if the cluster does
// not serve a linearizable read. The caller must close the result.
func Connect(ctx context.Context, endpoints []string, opts ...client.Option) (*Remote, error) {
	r := &Remote{endpoints: endpoints, opts: opts}
	var err error
	r.observer, err = r.Client(nil, client.WithConnectTimeout(5*time.Second))
	if err != nil {
		return nil, err
	}
	if _, _, err := r.observer.Databases(ctx); err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

// Nodes returns the API addresses.
func (r *Remote) Nodes() []string { return slices.Clone(r.endpoints) }

// Client creates a client for the given addresses, or for all of them if none are given. The caller
// must close the client.
func (r *Remote) Client(nodes []string, opts ...client.Option) (*client.Client, error) {
	if len(nodes) == 0 {
		nodes = r.endpoints
	}
	return client.New(nodes, slices.Concat(r.opts, opts)...)
}

// Statuses returns the roles of the members according to one node, by node ID. It returns nil if no
// node responds.
func (r *Remote) Statuses(ctx context.Context) map[string]Status {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()

	st, err := pb.NewClusterClient(r.observer).Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return nil
	}

	out := map[string]Status{}
	for _, m := range st.GetMembers() {
		member := Status{ID: m.GetMember().GetNodeId(), Role: "follower"}
		if m.GetLeader() {
			member.Role = "leader"
		}
		out[member.ID] = member
	}
	return out
}

// Close closes the connections.
func (r *Remote) Close() error { return r.observer.Close() }
