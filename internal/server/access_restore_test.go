package server_test

import (
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// Until a new cluster is restored, it accepts no writes or grants, and only a caller that has a
// node certificate may upload a snapshot. Afterward, the permissions in the snapshot apply.
func TestAccess_AwaitRestore(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		old := testserver.Start(t, testserver.Options{TLS: true, Operators: []string{"alice"}})
		alice := old.At(old.Nodes[0], "alice")
		old.OK(alice.Grant("alice operator"), alice.CreateDatabase("shop"))
		backup := saveSnapshot(&testserver.Node{T: t, Cluster: alice.Cluster})

		s := testserver.Start(t, testserver.Options{TLS: true, Operators: []string{}, AwaitRestore: true})
		awaiting := s.Nodes[0]
		mallory := s.At(awaiting, "mallory")
		node := s.At(awaiting, "n1")
		wantCode(t, mallory.Grant("mallory operator"), catalog.ErrUnavailable)
		wantCode(t, mallory.CreateDatabase("early"), catalog.ErrUnavailable)
		wantCode(t, node.CreateDatabase("early"), catalog.ErrUnavailable)
		_, err := restoreSnapshot(&testserver.Node{T: t, Cluster: mallory.Cluster}, backup, true)
		wantCode(t, err, catalog.ErrAuthorization)
		testkit.Must(mallory.Cluster.Status(s.Ctx(), &pb.StatusRequest{}))(t)
		if n := s.Nodes[0].Node.State().Counts(); n.Databases+n.Principals > 0 {
			t.Fatalf("counts before the restore = %+v, want no databases or principals", n)
		}

		asNode := &testserver.Node{T: t, Cluster: node.Cluster}
		replacement := &pb.SnapshotRestoreRequest{Last: true, AsReplacement: true}
		_, err = uploadSnapshot(asNode, backup, replacement)
		s.OK(err)

		// A second recovery would discard the writes since the first one.
		_, err = uploadSnapshot(asNode, backup, replacement)
		wantCode(t, err, catalog.ErrInvalidArgument)
		wantCode(t, mallory.CreateDatabase("late"), catalog.ErrAuthorization)
		s.OK(s.At(awaiting, "alice").CreateDatabase("late"))
	})
}
