package server

import (
	"context"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/testing/testwire"
	"github.com/stavedb/stave/raftnode"
)

// The requirements map must have an entry for every server method, and for every command and read
// on a stream. Each entry's scope function must accept the request.
func TestRequirements_CoverEveryMethod(t *testing.T) {
	rows := map[reflect.Type]string{}
	want := func(m protoreflect.MessageDescriptor, sender string) {
		mt := must(protoregistry.GlobalTypes.FindMessageByName(m.FullName()))(t)
		req := mt.New().Interface()
		typ := reflect.TypeOf(req)
		n, ok := requirements[typ]
		if !ok {
			t.Errorf("%s: %s has no entry in requirements", sender, m.FullName())
			return
		}
		if other, twice := rows[typ]; twice && !strings.HasPrefix(sender, "stream") {
			t.Errorf("%s and %s share a request type, so they cannot have separate entries in requirements", sender, other)
		}
		rows[typ] = sender
		if n.scope != nil {
			n.scope(state.New(), &caller{}, req)
		}
	}
	srv := newTestNode(t, nil).srv
	for name := range srv.grpc.GetServiceInfo() {
		methods := must(protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(name)))(t).(protoreflect.ServiceDescriptor).Methods()
		for i := range methods.Len() {
			// the other methods take the same message
			if m := methods.Get(i); name != "grpc.health.v1.Health" || m.Name() == "Check" {
				want(m.Input(), string(m.FullName()))
			}
		}
	}
	for _, m := range []proto.Message{&pb.Command{}, &pb.Read{}} {
		fields := m.ProtoReflect().Descriptor().Oneofs().Get(0).Fields()
		for i := range fields.Len() {
			want(fields.Get(i).Message(), "stream: "+string(fields.Get(i).Name()))
		}
	}
	for typ := range requirements {
		if rows[typ] == "" {
			t.Errorf("requirements has an entry for %s, but no method accepts that type", typ)
		}
	}
}

// Before the first grant, any certificate has full access. After the first grant, each caller may
// do only what its permissions allow, and learns nothing about other objects.
func TestAccess(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 1)
		n := s.nodes[0]
		ann, bob := s.at(n, "ann"), s.at(n, "bob")
		s.ok(bob.createDatabase("shop"), bob.createDatabase("secret"), bob.createTable("shop.t"), bob.createTable("secret.t"))
		if err := wantCode(t, ann.grant("bob reader shop"), catalog.ErrInvalidArgument); !strings.Contains(err.Error(),
			"make ann an operator") {
			t.Errorf("the first grant returned %v, want advice to make ann an operator", err)
		}
		s.ok(ann.grant("ann operator"), ann.grant("bob reader shop"), ann.grant("bob writer lake"))
		if got := bob.databases(); !slices.Equal(got, []string{"shop", "shop.t"}) {
			t.Errorf("objects visible to bob = %v, want [shop shop.t]", got)
		}
		id := func(table string) *uint64 {
			return &must(ann.catalog.GetTable(s.ctx(), &pb.GetTableRequest{Table: table}))(t).GetTable().TableId
		}
		read := func(p *principal, r *pb.GetTableRequest) error {
			_, err := p.catalog.GetTable(s.ctx(), r)
			return err
		}
		s.ok(read(bob, &pb.GetTableRequest{Table: "shop.t"}), read(bob, &pb.GetTableRequest{TableId: id("shop.t")}))
		wantCode(t, bob.createTable("shop.u"), catalog.ErrAuthorization)
		wantCode(t, bob.grant("bob operator"), catalog.ErrAuthorization)
		there, missing := id("secret.t"), uint64(77)
		cid := s.at(n, "cid") // has no permissions
		for _, p := range []*principal{bob, cid} {
			for _, pair := range [][2]*pb.GetTableRequest{
				{{Table: "secret.t"}, {Table: "secret.x"}},
				{{TableId: there}, {TableId: &missing}},
			} {
				a, b := read(p, pair[0]), read(p, pair[1])
				same := strings.NewReplacer("secret.t", "X", "secret.x", "X", "ID 1", "ID X", "ID 77", "ID X")
				if a == nil || b == nil || same.Replace(a.Error()) != same.Replace(b.Error()) {
					t.Errorf("a hidden table returned %v and a missing table returned %v, want the same error", a, b)
				}
			}
		}
		if hidden := slices.ContainsFunc(s.log.lines(t), func(l map[string]string) bool {
			return l["principal"] == "bob" && strings.HasSuffix(l["method"], "GetTable") && l["table"] == "" &&
				l["code"] == "AUTHORIZATION_EXCEPTION"
		}); !hidden {
			t.Error("the audit log does not record bob's lookup of a hidden table by ID")
		}
		_, err := cid.cluster.RegisterClient(s.ctx(), &pb.RegisterClientRequest{})
		wantCode(t, err, catalog.ErrAuthorization)
		if _, err := cid.cluster.Status(s.ctx(), &pb.StatusRequest{}); err != nil {
			t.Errorf("Status failed for a caller without permissions: %v", err)
		}
		wantCode(t, func() error {
			l, err := cid.catalog.ListDatabases(s.ctx(), &pb.ListDatabasesRequest{})
			s.ok(err)
			_, err = l.Recv()
			return err
		}(), catalog.ErrAuthorization)
		wantCode(t, func() error {
			_, err := bob.kv.Get(s.ctx(), &pb.GetRequest{Key: "k"})
			return err
		}(), catalog.ErrAuthorization)
		s.ok(s.at(n, "n1").createDatabase("by-node"), ann.createDatabase("lake"))
		rows := all(t, must(bob.access.ListPrincipals(s.ctx(), &pb.ListPrincipalsRequest{}))(t), nil)[0].GetPrincipals()
		if len(rows) != 1 || rows[0].GetName() != "bob" || len(rows[0].GetPermissions()) != 2 {
			t.Errorf("principals visible to bob = %v, want only bob with 2 permissions", rows)
		}
	})
}

// An import that sets database limits requires the operator role.
func TestAccess_Import(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 1)
		ann, bob := s.at(s.nodes[0], "ann"), s.at(s.nodes[0], "bob")
		s.ok(ann.grant("ann operator"), ann.grant("bob admin"))
		load := func(p *principal, name string, l *pb.Limits) error {
			_, err := p.catalog.Import(s.ctx(), &pb.ImportRequest{
				Import: &pb.ImportID{Revision: 1}, Databases: []*pb.Database{{Name: name, Limits: l}},
			})
			return err
		}
		limits := &pb.Limits{Buckets: catalog.MaxLimits.Buckets}
		s.ok(load(bob, "a", nil), load(ann, "b", limits))
		wantCode(t, load(bob, "c", limits), catalog.ErrAuthorization)
	})
}

// A transaction does not lend its permission to the command in it.
func TestAccess_Transaction(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 1)
		ann, bob := s.at(s.nodes[0], "ann"), s.at(s.nodes[0], "bob")
		s.ok(ann.grant("ann operator"), ann.grant("bob writer"))
		for want, requests := range map[catalog.Code][]*pb.TxnRequest{
			catalog.ErrAuthorization: {
				{CreateTable: &pb.CreateTableRequest{Table: "a.t"}},
				{AlterTable: &pb.AlterTableRequest{Table: "a.t"}},
				{RescaleTable: &pb.RescaleTableRequest{Table: "a.t"}},
				{DropTable: &pb.DropTableRequest{Table: "a.t"}},
			},
			catalog.ErrTableNotExist:   {{CommitLakeSnapshot: &pb.CommitLakeSnapshotRequest{Table: "a.t", SnapshotId: 1}}},
			catalog.ErrInvalidArgument: {{DropPartitions: &pb.DropPartitionsRequest{Table: "a.t", Client: &pb.ClientRef{}}}},
		} {
			for _, r := range requests {
				_, err := bob.kv.Txn(s.ctx(), r)
				wantCode(t, err, want)
			}
		}
	})
}

// A call that carries a token acts as the token's principal until the token expires. A caller that
// has neither a token nor a certificate can only send probes.
func TestAccess_Tokens(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 3)
		nodes := s.sorted()
		ann := s.at(nodes[0], "ann")
		s.ok(ann.grant("ann operator"), ann.grant("bob admin shop"))
		text, hash := api.NewToken("bob")
		add := func() {
			t.Helper()
			must(ann.access.AddToken(s.ctx(), &pb.AddTokenRequest{Principal: "bob", Hash: hash, TtlMs: 60_000}))(t)
		}
		add()
		with := func(ctx context.Context, text string) context.Context {
			return metadata.AppendToOutgoingContext(ctx, "authorization", text)
		}
		status := func(p *principal, text string) error {
			_, err := p.cluster.Status(with(s.ctx(), text), &pb.StatusRequest{})
			return err
		}
		for _, n := range nodes { // every node accepts the token immediately
			anonymous := s.at(n, "")
			s.ok(status(anonymous, "Bearer "+text))
			_, err := anonymous.cluster.Status(s.ctx(), &pb.StatusRequest{})
			wantCode(t, err, catalog.ErrAuthenticate)
			for _, wrong := range []string{text, "Basic " + text, "Bearer " + text[:len(text)-1], "Bearer x", func() string {
				o, _ := api.NewToken("bob")
				return "Bearer " + o
			}()} {
				wantCode(t, status(anonymous, wrong), catalog.ErrAuthenticate)
				wantCode(t, status(s.at(n, "ann"), wrong), catalog.ErrAuthenticate) // the call fails even with a certificate
			}
		}
		anonymous := s.at(nodes[0], "")
		r, err := anonymous.catalog.CreateDatabase(with(s.ctx(), "Bearer "+text),
			&pb.CreateDatabaseRequest{Name: "shop"})
		s.ok(err)
		_, err = anonymous.catalog.CreateDatabase(with(s.ctx(), "Bearer "+text),
			&pb.CreateDatabaseRequest{Name: "other"})
		wantCode(t, err, catalog.ErrAuthorization)
		w := must(ann.watch.Watch(s.ctx(), &pb.WatchRequest{FromRevision: proto.Uint64(r.GetResult().GetRevision() - 1)}))(t)
		for {
			if b := must(w.Recv())(t).GetBatch(); b != nil {
				if b.GetActor() != "bob" {
					t.Errorf("actor = %q, want bob", b.GetActor())
				}
				break
			}
		}
		idle := must(anonymous.cluster.Commands(with(t.Context(), "Bearer "+text)))(t)
		s.ok(idle.Send(&pb.CommandsRequest{}))
		time.Sleep(time.Minute)
		wantCode(t, status(anonymous, "Bearer "+text), catalog.ErrAuthenticate)
		_, err = idle.Recv()
		wantCode(t, err, catalog.ErrAuthenticate)
		_, hash = api.NewToken("bob")
		add()
		p := all(t, must(ann.access.ListPrincipals(s.ctx(), &pb.ListPrincipalsRequest{From: "bob"}))(t),
			nil)[0].GetPrincipals()[0]
		if len(p.GetTokens()) != 1 || strings.Contains(p.String(), string(hash)) {
			t.Errorf("principal bob = %v, want one token without its hash", p)
		}
	})
}

// Immediately after a grant, every node accepts the caller. After a revocation, no node accepts the
// caller's writes.
func TestAccess_Followers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 3)
		nodes := s.sorted()
		ann := s.at(nodes[0], "ann")
		s.ok(ann.grant("ann operator"), ann.createDatabase("shop"))
		for _, n := range nodes {
			bob := s.at(n, "bob")
			for range 20 {
				wantCode(t, bob.createTable("shop.t"), catalog.ErrAuthorization)
				s.ok(ann.grant("bob admin shop"), bob.createTable("shop.t"))
				s.ok(func() error {
					_, err := bob.catalog.DropTable(s.ctx(), &pb.DropTableRequest{Table: "shop.t"})
					return err
				}())
				s.ok(ann.revoke("bob admin shop"))
				_, err := bob.catalog.GetDatabase(s.ctx(), &pb.GetDatabaseRequest{Name: "shop"})
				wantCode(t, err, catalog.ErrAuthorization)
			}
		}
	})
}

// A node that cannot read the latest state must not return a permanent error for a missing
// permission or an unknown token. Otherwise, the client would give up even though other nodes would
// accept the call.
func TestAccess_GrantUnknown(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 3)
		nodes := s.sorted()
		ann, away := s.at(nodes[0], "ann"), nodes[1]
		s.ok(ann.grant("ann operator"), ann.createDatabase("shop"))
		bob, anonymous := s.at(away, "bob"), s.at(away, "")
		wantCode(t, bob.createDatabase("shop"), catalog.ErrAuthorization)
		s.net.CutBoth(away.srv.id, nodes[0].srv.id)
		s.net.CutBoth(away.srv.id, nodes[2].srv.id)
		text, hash := api.NewToken("bob")
		s.ok(ann.grant("bob reader shop"))
		must(ann.access.AddToken(s.ctx(), &pb.AddTokenRequest{Principal: "bob", Hash: hash, TtlMs: 600_000}))(t)
		for range 5 {
			_, err := bob.catalog.GetDatabase(s.ctx(), &pb.GetDatabaseRequest{Name: "shop"})
			if err := wantCode(t, err, catalog.ErrUnavailable); !strings.Contains(err.Error(),
				"bob needs the permission 'reader shop'") {
				t.Error(err)
			}
			_, err = anonymous.cluster.Status(metadata.AppendToOutgoingContext(s.ctx(), "authorization", "Bearer "+text),
				&pb.StatusRequest{})
			wantCode(t, err, catalog.ErrUnavailable)
			time.Sleep(time.Second)
		}
	})
}

// A node that has not caught up must not conclude from its empty state that access control is
// disabled, whether or not it knows a leader.
func TestAccess_Restarted(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 3)
		nodes := s.sorted()
		s.ok(s.at(nodes[0], "ann").grant("ann operator"))
		id := nodes[2].srv.id
		s.ok(nodes[2].node.Close())
		others := func(f func(a, b string)) {
			for other := range s.cfgs {
				if other != id {
					f(id, other)
				}
			}
		}
		others(s.net.CutBoth)
		n := must(raftnode.Open(s.ctx(), s.cfgs[id]))(t)
		t.Cleanup(func() { _ = n.Close() })
		if n.State().AuthorizationEnabled() {
			t.Fatal("the restarted node applied the grant too early, so the test is inconclusive")
		}
		bob := s.at(s.serve(Config{Node: n}), "bob")
		_, err := bob.cluster.Diagnostics(s.ctx(), &pb.DiagnosticsRequest{})
		wantCode(t, err, catalog.ErrUnavailable)
		const calls = 200
		ended := make(chan error, 2*calls)
		for i := range calls {
			if i == calls/2 {
				s.net.HealAll()
				others(func(a, b string) {
					s.net.Delay(a, b, 50*time.Millisecond)
					s.net.Delay(b, a, 50*time.Millisecond)
				})
			}
			go func() { ended <- bob.grant("bob operator") }()
			go func() {
				c := must(bob.cluster.Commands(s.ctx()))(t)
				_ = c.Send(&pb.CommandsRequest{
					Commands: []*pb.SequencedCommand{{Command: testwire.Command(&pb.CreateDatabaseRequest{Name: "shop"})}},
				})
				m, err := c.Recv()
				if err == nil {
					err = api.ErrorFromProto(m.GetOutcomes()[0].GetError())
				}
				ended <- err
			}()
			time.Sleep(20 * time.Millisecond)
		}
		rejected := 0
		for range 2 * calls {
			switch err := <-ended; {
			case err == nil:
				t.Fatal("bob wrote without permission")
			case strings.Contains(err.Error(), "needs the permission"):
				rejected++
			}
		}
		if rejected == 0 {
			t.Error("no call was denied for lack of permission")
		}
	})
}

// A node that has not caught up may have stale permissions. It therefore redacts the condition
// messages of other nodes, which can contain table names.
func TestAccess_RestartedConditions(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 3)
		nodes := s.sorted()
		ann := s.at(nodes[0], "ann")
		s.ok(ann.grant("ann operator"), ann.createDatabase("shop"))
		table := catalog.Table{
			Path: "shop.secret", NextColumn: 1, Buckets: 1, Schemas: []catalog.Schema{
				{ID: 1, Columns: []catalog.Column{{Name: "a", Type: "INT"}}},
			},
			History: []catalog.LayoutEntry{{Buckets: 1}}, Replication: 1,
		}
		must(nodes[0].node.Propose(s.ctx(), catalog.ImportBatch{
			Import: catalog.ImportID{Revision: 1}, Tables: []catalog.ImportTable{{Table: table}},
		}))(t)
		id := nodes[2].srv.id
		s.ok(nodes[2].node.Close())
		s.net.CutBoth(id, nodes[0].srv.id)
		n := must(raftnode.Open(s.ctx(), s.cfgs[id]))(t)
		t.Cleanup(func() { _ = n.Close() })
		restarted := s.serve(Config{Node: n})
		time.Sleep(time.Second) // let it connect to the other nodes
		for name, may := range map[string]bool{"bob": false, nodes[1].srv.id: true} {
			p := s.at(restarted, name)
			status := must(p.cluster.Status(s.ctx(), &pb.StatusRequest{QueryMembers: true}))(t).String()
			activity := must(p.cluster.Activity(s.ctx(), &pb.ActivityRequest{}))(t).String()
			if strings.Contains(status, "shop.secret") != may || strings.Contains(activity, "shop.secret") != may {
				t.Errorf("caller %s: table name visibility is wrong; status = %s, activity = %s", name, status, activity)
			}
		}
	})
}

// A tablet server can be changed only by an operator or by the principal that registered it.
func TestAccess_Tablets(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newTLSCluster(t, 1)
		ann, one, two := s.at(s.nodes[0], "ann"), s.at(s.nodes[0], "one"), s.at(s.nodes[0], "two")
		incarnation := uint64(0)
		register := func(p *principal, id int32) error {
			r, err := p.servers.RegisterServer(s.ctx(), &pb.RegisterServerRequest{
				ServerId: id, DirectoryId: "d", Listeners: []string{"h:1"}, TtlMs: 60_000,
			})
			incarnation = r.GetServer().GetIncarnation()
			return err
		}
		s.ok(ann.grant("ann operator"), ann.grant("one tablet"), ann.grant("two tablet"), register(one, 1),
			register(two, 2), register(one, 1))
		lease := &pb.Lease{ServerId: 1, Incarnation: incarnation}
		for name, call := range map[string]func(*principal) error{
			"register": func(p *principal) error { return register(p, 1) },
			"keep alive": func(p *principal) error {
				_, err := p.servers.KeepAlive(s.ctx(), &pb.KeepAliveRequest{Leases: []*pb.Lease{lease}})
				return err
			},
			"feed": func(p *principal) error {
				f := must(p.servers.Feed(s.ctx(), &pb.FeedRequest{ServerId: 1, Incarnation: lease.Incarnation}))(t)
				_, err := f.Recv()
				return err
			},
			"report logs": func(p *principal) error {
				_, err := p.servers.ReportLogs(s.ctx(), &pb.ReportLogsRequest{
					ServerId: 1, Incarnation: lease.Incarnation, Logs: []*pb.LogReport{{Bucket: &pb.BucketRef{}}},
				})
				return err
			},
			"shutdown": func(p *principal) error {
				_, err := p.servers.ElectLeaders(s.ctx(), &pb.ElectLeadersRequest{
					ServerId: proto.Int32(1), Reason: pb.ElectionReason_ELECTION_REASON_CONTROLLED_SHUTDOWN,
				})
				return err
			},
		} {
			wantCode(t, call(two), catalog.ErrAuthorization)
			if name != "register" { // registering again would invalidate the lease
				s.ok(call(one), call(ann))
			}
		}
		_, err := one.servers.ElectLeaders(s.ctx(), &pb.ElectLeadersRequest{
			Reason: pb.ElectionReason_ELECTION_REASON_PREFERRED,
		})
		wantCode(t, err, catalog.ErrAuthorization)
		if l := all(t, must(two.servers.ListServers(s.ctx(), &pb.ListServersRequest{}))(t),
			nil); len(l[0].GetServers()) != 2 || l[0].GetServers()[0].GetOwner() != "one" {
			t.Errorf("servers = %v, want 2 servers with the first owned by principal one", l)
		}
	})
}

// If TLS is off, callers have no identity. Requests that manage access control are rejected, and
// all other requests are allowed.
func TestAccess_WithoutCertificates(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		n := newTestNode(t, nil)
		access := pb.NewAccessClient(n.conn)
		grant := &pb.GrantRequest{Principal: "ann", Permission: &pb.Permission{Role: pb.Role_ROLE_OPERATOR, Database: "*"}}
		_, err := access.Grant(n.ctx(), grant)
		wantCode(t, err, catalog.ErrSecurityDisabled)
		c := must(n.cluster.Commands(n.ctx()))(t)
		if err := c.Send(&pb.CommandsRequest{
			Commands: []*pb.SequencedCommand{{Command: testwire.Command(grant)}},
		}); err != nil {
			t.Fatal(err)
		}
		if o := must(c.Recv())(t).GetOutcomes()[0]; catalog.Code(
			o.GetError().GetDetail().GetCode(),
		) != catalog.ErrSecurityDisabled {
			t.Errorf("outcome on a command stream = %v, want ErrSecurityDisabled", o)
		}
		if n.node.State().AuthorizationEnabled() {
			t.Error("access control is enforced even though TLS is off")
		}
	})
}
