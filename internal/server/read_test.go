package server_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/status"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// A blocked read fails shortly before its deadline and reports the node's current revision.
func TestRead_FailsBeforeDeadline(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		level := &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST, MinRevision: 1 << 40}
		_, err := s.KV.Get(timeout(t, 5*time.Second), &pb.GetRequest{Key: "k", Consistency: level})
		wantCode(t, err, catalog.ErrUnavailable)
		if !strings.Contains(err.Error(), "revision 1099511627776 has not been applied yet (this node is at revision ") {
			t.Errorf("the error does not report the awaited revision: %v", err)
		}
	})
}

// A read that would be invalid in every state is rejected immediately, without waiting for a state.
func TestRead_ValidatesBeforeWaiting(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		level := &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST, MinRevision: 1 << 40}
		for name, call := range map[string]func() error{
			"key": func() error {
				_, err := s.KV.Get(s.Ctx(), &pb.GetRequest{Consistency: level})
				return err
			},
			"database": func() error {
				_, err := s.Catalog.GetDatabase(s.Ctx(), &pb.GetDatabaseRequest{Name: "a b", Consistency: level})
				return err
			},
			"table": func() error {
				_, err := s.Catalog.GetTable(s.Ctx(), &pb.GetTableRequest{Table: "shop", Consistency: level})
				return err
			},
			"partition": func() error {
				_, err := s.Catalog.GetPartition(s.Ctx(), &pb.GetPartitionRequest{Table: "a.b", Consistency: level})
				return err
			},
			"table of a partition": func() error {
				_, err := s.Catalog.GetPartition(s.Ctx(), &pb.GetPartitionRequest{Name: "x", Consistency: level})
				return err
			},
			"layout": func() error {
				_, err := s.Catalog.GetLayout(s.Ctx(), &pb.GetLayoutRequest{Table: "shop.a.b", Consistency: level})
				return err
			},
			"tables of a database": func() error {
				_, err := testkit.Must(s.Catalog.ListTables(s.Ctx(), &pb.ListTablesRequest{Database: "a b", Consistency: level}))(t).Recv()
				return err
			},
			"partitions of a table": func() error {
				_, err := testkit.Must(s.Catalog.ListPartitions(s.Ctx(), &pb.ListPartitionsRequest{Consistency: level}))(t).Recv()
				return err
			},
		} {
			started := time.Now()
			err := call()
			if code := api.CodeOf(api.ErrorFromStatus(status.Convert(err))); code == catalog.Done ||
				code == catalog.ErrUnavailable || time.Since(started) > 0 {
				t.Errorf("%s returned %v after %s, want an immediate rejection", name, err, time.Since(started))
			}
		}
	})
}

// After the quorum is lost, a linearizable read that has no deadline fails within a few seconds.
// Later reads fail immediately.
func TestServer_ReadWithoutQuorum(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		net := memnet.New()
		nodes := testserver.Start(t, testserver.Options{Size: 3, Network: net}).Nodes
		for _, a := range nodes {
			for _, b := range nodes {
				if a != b {
					net.CutBoth(a.ID, b.ID)
				}
			}
		}

		for _, most := range []time.Duration{5 * time.Second, 10 * time.Millisecond} {
			for _, n := range nodes {
				started := time.Now()
				_, err := n.Catalog.GetDatabase(timeout(t, time.Minute), &pb.GetDatabaseRequest{Name: "none"})
				if e := wantCode(t, err, catalog.ErrUnavailable); !strings.Contains(e.Error(), "leader") {
					t.Errorf("the error does not report the reason: %s", e)
				}
				if took := time.Since(started); took > most {
					t.Errorf("the node responded after %s, want at most %s", took, most)
				}
			}
		}
		net.HealAll()
	})
}
