package server_test

import (
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

func createRequest(paths ...string) *pb.RepairZnodesRequest {
	r := &pb.RepairZnodesRequest{}
	for _, path := range paths {
		r.Ops = append(r.Ops, &pb.ZnodeOp{
			Type: pb.ZnodeOpType_ZNODE_OP_TYPE_CREATE, Path: path, Data: []byte("secret data"),
			Acl: []*pb.ZnodeACL{{Scheme: "digest", Id: "ann:secret", Permissions: 1}},
		})
	}
	return r
}

func deleteRequest(path string) *pb.RepairZnodesRequest {
	return &pb.RepairZnodesRequest{Ops: []*pb.ZnodeOp{{Type: pb.ZnodeOpType_ZNODE_OP_TYPE_DELETE, Path: path}}}
}

// Paging returns the same list for every page size, even if a page starts in the middle of a tree
// level.
func TestListZnodes_Pages(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		znodes := pb.NewZnodesClient(s.Conn)
		initial := testkit.Must(znodes.ListZnodes(s.Ctx(), &pb.ListZnodesRequest{}))(t)
		if got := all(t, initial, nil); len(got[0].GetZnodes()) != 0 {
			t.Errorf("znodes in a new cluster = %v, want none", got)
		}

		below := []string{"/a/b", "/a/c", "/a/d", "/a/b/x", "/a/b/y", "/a/b/x/1"}
		created := append([]string{"/a", "/a-", "/a-/b", "/ab"}, below...)
		testkit.Must(znodes.RepairZnodes(s.Ctx(), createRequest(created...)))(t)
		for recursive, want := range map[bool][]string{false: below[:3], true: below} {
			for limit := range uint64(len(below)) {
				var got []string
				for r := (&pb.ListZnodesRequest{Path: "/a", Recursive: recursive, Limit: limit}); ; {
					page := all(t, testkit.Must(znodes.ListZnodes(s.Ctx(), r))(t), nil)[0]
					for _, z := range page.GetZnodes() {
						got = append(got, z.GetPath()+string(z.GetData()))
					}
					r.From = page.GetNext()
					if r.From == "" {
						break
					}
				}

				if !slices.Equal(got, want) {
					t.Errorf("recursive %v, limit %d: got %q, want %q", recursive, limit, got, want)
				}
			}
		}

		late := &pb.ListZnodesRequest{Path: "/a", From: "/a/z", Recursive: true, WithData: true, Limit: 1}
		if z := all(t, testkit.Must(znodes.ListZnodes(s.Ctx(), late))(t), nil)[0].GetZnodes(); len(z) != 1 ||
			z[0].GetPath() != "/a/b/x" || string(z[0].GetData()) != "secret data" {
			t.Errorf("list starting after the last child = %v, want /a/b/x with its data", z)
		}

		for r, code := range map[*pb.ListZnodesRequest]catalog.Code{
			{Path: "/missing"}:        catalog.ErrZnodeNotExist,
			{Path: "a"}:               catalog.ErrInvalidArgument,
			{Path: "/a", From: "/ab"}: catalog.ErrInvalidArgument,
		} {
			_, err := testkit.Must(znodes.ListZnodes(s.Ctx(), r))(t).Recv()
			wantCode(t, err, code)
		}
	})
}

func TestGetZnode_DataLimit(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		znodes := pb.NewZnodesClient(s.Conn)
		testkit.Must(znodes.RepairZnodes(s.Ctx(), createRequest("/a")))(t)
		for want, limit := range map[string]*uint32{"secret data": nil, "sec": new(uint32(3)), "": new(uint32)} {
			z := testkit.Must(znodes.GetZnode(s.Ctx(), &pb.GetZnodeRequest{Path: "/a", DataLimit: limit}))(t).GetZnode()
			if string(z.GetData()) != want || z.GetStat().GetDataLength() != 11 {
				t.Errorf("got %v, want the data %q and a length of 11", z, want)
			}
		}
	})
}

// A principal that has every role except operator cannot read or import znodes. Znodes also do not
// appear in that principal's status, watches or exports.
func TestZnodes_OnlyVisibleToOperators(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		n := s.Nodes[0]
		ann := s.At(n, "ann")
		bob := s.At(n, "bob")
		s.OK(ann.Grant("bob admin"), ann.Grant("bob tablet"))
		annZnodes := pb.NewZnodesClient(s.Conn(n, "ann"))
		bobZnodes := pb.NewZnodesClient(s.Conn(n, "bob"))
		start := uint64(n.Node.State().Revision())
		testkit.Must(annZnodes.RepairZnodes(s.Ctx(), createRequest("/secret")))(t)
		session := testkit.Must(n.Node.Propose(s.Ctx(), state.AttachSession{
			PasswordHash: make([]byte, state.SessionHashBytes), TTL: catalog.ClientTTL, Name: "secret address",
		}))(t)

		env := state.Envelope{Client: session.Client, Sequence: 1, Actor: state.ZooKeeperActor}
		testkit.Must(n.Node.Submit(s.Ctx(), env, state.WriteZnodes{Ops: []znode.Op{{
			Type: znode.Create, Path: "/secret2", ACL: []znode.ACL{{Permissions: 1, Identity: znode.Anyone}},
		}}}))(t)

		s.OK(ann.CreateDatabase("shop"))

		for _, path := range []string{"/secret", "/missing"} {
			_, err := bobZnodes.GetZnode(s.Ctx(), &pb.GetZnodeRequest{Path: path})
			wantCode(t, err, catalog.ErrAuthorization)
			_, err = testkit.Must(bobZnodes.ListZnodes(s.Ctx(), &pb.ListZnodesRequest{Path: path}))(t).Recv()
			wantCode(t, err, catalog.ErrAuthorization)
			_, err = bobZnodes.MirrorZnodes(s.Ctx(), &pb.MirrorZnodesRequest{Step: pb.ImportStep_IMPORT_STEP_CLAIM})
			wantCode(t, err, catalog.ErrAuthorization)
			_, err = bobZnodes.RepairZnodes(s.Ctx(), deleteRequest(path))
			wantCode(t, err, catalog.ErrAuthorization)
		}

		_, denied := testkit.Must(bob.KV.ListSessions(s.Ctx(), &pb.ListSessionsRequest{Znode: "/secret"}))(t).Recv()
		wantCode(t, denied, catalog.ErrAuthorization)
		for p, want := range map[*testserver.Principal]bool{ann: true, bob: false} {
			seen := encoded(t, testkit.Must(p.KV.ListSessions(s.Ctx(), &pb.ListSessionsRequest{All: true}))(t))
			if strings.Contains(seen, "secret") != want {
				t.Errorf("sessions = %q, want the ZooKeeper session: %t", seen, want)
			}
		}

		closeSession := &pb.UnregisterClientRequest{ClientId: uint64(session.Client), Zookeeper: true}
		_, err := bob.Cluster.UnregisterClient(s.Ctx(), closeSession)
		wantCode(t, err, catalog.ErrAuthorization)
		for p, want := range map[*testserver.Principal][2]uint64{ann: {6, 1}, bob: {0, 0}} {
			c := testkit.Must(p.Cluster.Status(s.Ctx(), &pb.StatusRequest{QueryMembers: true}))(t).GetCounts()
			if got := [2]uint64{c.GetZnodes(), c.GetZookeeperSessions()}; got != want {
				t.Errorf("counts of znodes and sessions = %v, want %v", got, want)
			}
		}

		end := uint64(n.Node.State().Revision())
		for name, seen := range map[string]string{
			"watch":  encoded(t, testkit.Must(bob.Watch.Watch(s.Ctx(), &pb.WatchRequest{FromRevision: &start, UntilRevision: &end}))(t)),
			"export": encoded(t, testkit.Must(bob.Catalog.Export(s.Ctx(), &pb.ExportRequest{}))(t)),
		} {
			if !strings.Contains(seen, "shop") || strings.Contains(seen, "secret") || strings.Contains(seen, "Znode") {
				t.Errorf("%s as seen by a reader = %q, want it to mention the database but no znodes", name, seen)
			}
		}

		s.Log.Lines(t)
		testkit.Must(annZnodes.RepairZnodes(s.Ctx(), deleteRequest("/secret2")))(t)
		testkit.Must(ann.Cluster.UnregisterClient(s.Ctx(), closeSession))(t)
		if lines := s.Log.Lines(t); len(lines) != 2 || lines[0]["operation"] != "DELETE" || lines[0]["znode"] != "/secret2" ||
			lines[1]["session"] == "" {
			t.Errorf("audit records = %v, want the deletion and the closed session", lines)
		}

		z := testkit.Must(annZnodes.GetZnode(s.Ctx(), &pb.GetZnodeRequest{Path: "/secret"}))(t).GetZnode()
		if z.GetAcl()[0].GetId() != "ann:secret" {
			t.Errorf("znode as seen by an operator = %v, want it to include the ACL digest", z)
		}
		if lines := s.Log.Lines(t); len(lines) != 1 || lines[0]["znode"] != "/secret" {
			t.Errorf("audit log = %v, want one record with the path", lines)
		}
	})
}

// encoded returns the concatenated encodings of all messages of a stream.
func encoded[M any](t *testing.T, stream grpc.ServerStreamingClient[M]) (out string) {
	t.Helper()
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return out
		}
		out += string(testkit.Must(proto.Marshal(any(testkit.Must(m, err)(t)).(proto.Message)))(t))
	}
}
