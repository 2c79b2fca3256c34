package server_test

import (
	"bytes"
	"os"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/server"
	"github.com/stavedb/stave/internal/server/rpc"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

func saveSnapshot(s *testserver.Node) []byte {
	s.T.Helper()
	var out bytes.Buffer
	chunks := all(s.T, testkit.Must(s.Cluster.SnapshotSave(s.Ctx(), &pb.SnapshotSaveRequest{}))(s.T), nil)
	for i, c := range chunks {
		out.Write(c.GetData())
		if c.GetLast() != (i == len(chunks)-1) || c.GetHeader().GetRevision() == 0 {
			s.T.Errorf("chunk %d of %d: Last = %v, header = %v; "+
				"want a revision in every header, and Last set only in the final chunk",
				i, len(chunks), c.GetLast(), c.GetHeader())
		}
	}

	if n := chunks[0].GetSize(); n != uint64(out.Len()) {
		s.T.Errorf("received %d bytes, want the announced size of %d", out.Len(), n)
	}
	return out.Bytes()
}

func restoreSnapshot(s *testserver.Node, data []byte, last bool) (*pb.SnapshotRestoreResponse, error) {
	s.T.Helper()
	return uploadSnapshot(s, data, &pb.SnapshotRestoreRequest{Last: last})
}

// uploadSnapshot sends data in chunks. The last one has the fields of final.
func uploadSnapshot(
	s *testserver.Node, data []byte, final *pb.SnapshotRestoreRequest,
) (*pb.SnapshotRestoreResponse, error) {
	s.T.Helper()
	stream := testkit.Must(s.Cluster.SnapshotRestore(s.Ctx()))(s.T)
	for off := 0; off < len(data); off += 100 << 10 {
		end := min(off+100<<10, len(data))
		chunk := &pb.SnapshotRestoreRequest{}
		if end == len(data) {
			chunk = final
		}
		chunk.Data = data[off:end]
		if err := stream.Send(chunk); err != nil {
			break // the response contains the error
		}
	}
	return stream.CloseAndRecv()
}

// A restore installs the contents of a snapshot on every node as a new incarnation. Watches fail
// with RESTORED, and earlier revisions are compacted.
func TestSnapshot_SaveAndRestore(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		nodes := testserver.Start(t, testserver.Options{Size: 3}).Nodes
		leader, followers := testserver.LeaderOf(t, nodes)
		value := make([]byte, 50<<10)
		for _, k := range []string{"a", "b", "c", "d", "e", "f", "g"} {
			testkit.Must(leader.KV.Put(leader.Ctx(), &pb.PutRequest{Key: k, Value: value}))(t)
		}

		old := testkit.Must(leader.Cluster.Status(leader.Ctx(), &pb.StatusRequest{}))(t).GetHeader()
		data := saveSnapshot(followers[0])
		leader.Put("after")
		_, err := restoreSnapshot(followers[0], data[:len(data)/2], true)
		wantCode(t, err, catalog.ErrCorruptMessage)
		var watches []watchStream
		for _, n := range nodes {
			w, _ := openWatch(n, &pb.WatchRequest{})
			watches = append(watches, w)
		}

		r := testkit.Must(restoreSnapshot(followers[0], data, true))(t)
		if r.GetHeader().GetIncarnation().GetNumber() <= old.GetIncarnation().GetNumber() ||
			r.GetHeader().GetRevision() <= old.GetRevision() {
			t.Errorf("header after the restore = %v, want a higher incarnation and revision than %v", r.GetHeader(), old)
		}

		for i, n := range nodes {
			for err = nil; err == nil; {
				_, err = watches[i].Recv()
			}
			wantCode(t, err, catalog.ErrRestored)
			_, err := n.KV.Get(n.Ctx(), &pb.GetRequest{Key: "after"})
			wantCode(t, err, catalog.ErrKeyNotExist)
			testkit.Must(n.KV.Get(n.Ctx(), &pb.GetRequest{Key: "g"}))(t)
			compactedAndSnapshot(t, n, old)
		}
	})
}

// compactedAndSnapshot starts watches from a revision of an old incarnation. It checks that a plain
// watch fails with a CompactedError, and that a watch that requests a snapshot receives one.
func compactedAndSnapshot(t *testing.T, n *testserver.Node, old *pb.ResponseHeader) {
	t.Helper()
	from := old.GetRevision()
	_, err := testkit.Must(n.Watch.Watch(n.Ctx(), &pb.WatchRequest{
		FromRevision: &from, Incarnation: old.GetIncarnation(), Snapshot: true,
	}))(t).Recv()
	wantCode(t, err, catalog.ErrRestored)
	_, err = testkit.Must(n.Watch.Watch(n.Ctx(), &pb.WatchRequest{FromRevision: &from}))(t).Recv()
	c, ok := wantCode(t, err, catalog.ErrCompacted).(*catalog.CompactedError)
	if !ok || uint64(c.Oldest) <= from {
		t.Fatalf("error = %+v, want a CompactedError with a later oldest revision", c)
	}

	oldest := uint64(c.Oldest)
	_, hello := openWatch(n, &pb.WatchRequest{FromRevision: &oldest})
	if hello.GetOldestRevision() != oldest {
		t.Errorf("oldest start revision is %d in the hello, but %d in the error", hello.GetOldestRevision(), oldest)
	}

	w, _ := openWatch(n, &pb.WatchRequest{FromRevision: &from, Snapshot: true})
	rows := 0
	for {
		m, err := w.Recv()
		if err != nil {
			t.Fatal(err)
		}
		if m.GetSnapshot() == nil {
			t.Fatalf("received %v before the snapshot was complete", m)
		}
		rows += len(m.GetSnapshot().GetRows())
		if !m.GetSnapshot().GetMore() {
			break
		}
	}

	if rows < 8 {
		t.Errorf("the state has %d rows, want at least 8", rows)
	}
}

// A corrupt or incomplete snapshot changes nothing and leaves no file behind.
func TestSnapshot_RestoreRejectsInvalid(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		dir := t.TempDir()
		s := testserver.NewNode(t, func(c *testserver.Config) {
			c.SpoolDir = dir
			c.MaxSnapshot = 1 << 20
		})
		s.Put("k")
		data := saveSnapshot(s)
		corrupted := bytes.Clone(data)
		corrupted[len(corrupted)/2] ^= 1
		before := testkit.Must(s.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t).GetHeader().GetIncarnation()
		for _, tt := range []struct {
			name string
			data []byte
			last bool
			code catalog.Code
		}{
			{"corrupt", corrupted, true, catalog.ErrCorruptMessage},
			{"cut", data[:len(data)-9], true, catalog.ErrCorruptMessage},
			{"nothing", []byte("x"), true, catalog.ErrCorruptMessage},
			{"no end", data, false, catalog.ErrInvalidArgument},
			{"too large", make([]byte, 1<<20+1), true, catalog.ErrTooLarge},
		} {
			t.Log(tt.name)
			_, err := restoreSnapshot(s, tt.data, tt.last)
			wantCode(t, err, tt.code)
		}

		after := testkit.Must(s.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t).GetHeader().GetIncarnation()
		if before.String() != after.String() {
			t.Errorf("incarnation changed to %v, was %v", after, before)
		}
		if left := testkit.Must(os.ReadDir(dir))(t); len(left) != 0 {
			t.Errorf("temporary files were not removed: %v", left)
		}

		level := &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE}
		_, err := testkit.Must(s.Cluster.SnapshotSave(s.Ctx(), &pb.SnapshotSaveRequest{Consistency: level}))(t).Recv()
		wantCode(t, err, catalog.ErrInvalidArgument)
	})
}

// Clients that stall during a snapshot transfer can hold only a limited number of temporary files,
// and eventually lose their transfer slots to other clients. The files are unlinked, so a crash
// leaves none behind.
func TestSnapshot_StalledClients(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		dir := t.TempDir()
		s := testserver.NewNode(t, func(c *testserver.Config) { c.SpoolDir = dir })
		for i := range 3 {
			testkit.Must(s.KV.Put(s.Ctx(), &pb.PutRequest{Key: string(rune('a' + i)), Value: make([]byte, 500<<10)}))(t)
		}

		conn := s.DialFixed()
		ctx := t.Context()
		still := pb.NewClusterClient(conn)
		for what, start := range map[string]func() error{
			"save": func() error {
				_, err := testkit.Must(still.SnapshotSave(ctx, &pb.SnapshotSaveRequest{}))(t).Recv()
				return err
			},
			"restore": func() error {
				return testkit.Must(still.SnapshotRestore(ctx))(t).Send(&pb.SnapshotRestoreRequest{Data: []byte("x")})
			},
		} {
			t.Log(what)
			for range server.MaxSpools {
				if err := start(); err != nil {
					t.Fatal(err)
				}
			}

			synctest.Wait()
			_, err := testkit.Must(s.Cluster.SnapshotSave(ctx, &pb.SnapshotSaveRequest{}))(t).Recv()
			wantCode(t, err, catalog.ErrBusy)
			_, err = restoreSnapshot(s, []byte("x"), true)
			wantCode(t, err, catalog.ErrBusy)
			if left := testkit.Must(os.ReadDir(dir))(t); len(left) != 0 {
				t.Errorf("files were not unlinked: %v", left)
			}

			time.Sleep(rpc.StallTimeout + 2*time.Second)
			saveSnapshot(s)
		}
	})
}
