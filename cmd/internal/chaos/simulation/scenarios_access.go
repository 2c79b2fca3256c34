package simulation

import (
	"context"
	"maps"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// useAccessRPCs creates an operator, and checks that no node obeys it once it has been revoked.
func useAccessRPCs(u *user) {
	cert, err := u.sim.clients.issueClientCert(u.name)
	if err != nil {
		u.reportf("issue a certificate: %v", err)
		return
	}

	token, hash := api.NewToken(u.name)
	operator := &pb.Permission{Role: pb.Role_ROLE_OPERATOR, Database: catalog.AllDatabases}
	u.rpc(&pb.GrantRequest{Principal: u.name, Permission: operator})
	u.rpc(&pb.AddTokenRequest{Principal: u.name, Hash: hash, TtlMs: tokenTTL})
	u.rpc(&pb.ListPrincipalsRequest{})

	target := u.nodes[0]
	conn := u.sim.clients.newPlainConn(target, cert)
	defer func() { _ = conn.Close() }()
	conn.Connect()
	withToken := u.sim.clients.httpTo(target)
	withToken.token = token
	u.linger()

	u.doElsewhere(catalog.Revoke{Principal: u.name})
	if u.phase != userCertain {
		return
	}

	var attempts sync.WaitGroup
	for _, req := range mutatingRequests() {
		var via transport = grpcTransport{conn}
		if verb, _ := httpRoute(req); verb != "" && u.rand.IntN(16) == 0 { // each needs its own connection
			via = withToken
		}
		attempts.Go(func() { u.expectDenial(target, via, req) })
	}
	attempts.Wait()

	u.rpc(&pb.RevokeRequest{Principal: u.name})
}

// expectDenial sends a request of a revoked operator. Most of the requests are invalid, but a node that
// says so has already authorized them.
func (u *user) expectDenial(target *machine, via transport, req proto.Message) {
	ctx, cancel := context.WithTimeout(u.ctx, callTimeout)
	defer cancel()

	// A leader that has been replaced without its knowledge validates a command, but cannot commit it.
	node := target.process().openNode()
	_, isCommand := req.(wire.Request)
	mayValidate := isCommand && node != nil && node.Leads() && u.sim.leader() != target

	_, err := invoke(ctx, via, req)
	if err != nil && mayValidate {
		return
	}
	isDenied := isAnyOf(err, []error{catalog.ErrAuthorization, catalog.ErrAuthenticate})
	u.expect(isDenied || isTransient(err), "%s authorized %s for a revoked operator (error: %v)",
		target.Name, rpcName(methodOf(req)), err)
}

// mutatingRequests returns a request for every method that can change anything.
func mutatingRequests() []proto.Message {
	requests := []proto.Message{ // these change something only if a field is set
		&pb.SnapshotRestoreRequest{Last: true},
		&pb.RouteRequest{Table: "no.table", Rows: []string{"{}"}, CreatePartitions: true},
		&pb.RoutePartitionRequest{Table: "no.table", Create: true},
	}
	for _, name := range slices.Sorted(maps.Keys(rpcMethods())) {
		req := newMessage(rpcMethods()[name].Input())
		_, isEmptyBatch := req.(*pb.CommandsRequest)
		if wire.Mutates(req) && !isEmptyBatch {
			requests = append(requests, req)
		}
	}
	return requests
}
