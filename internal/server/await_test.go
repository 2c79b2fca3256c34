package server

import (
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Before its restore, a new cluster accepts no writes or grants, and a snapshot only from a caller
// with a node's certificate. After the restore, the rights of the snapshot apply.
func TestAccess_AwaitRestore(t *testing.T) {
	old := newSecured(t, 1)
	alice := old.at(old.nodes[0], "alice")
	old.ok(alice.grant("alice operator"), alice.createDatabase("shop"))
	backup := (&served{t: t, cluster: alice.cluster}).save()

	s := newSecured(t, 1)
	waits := s.serve(Config{Node: s.nodes[0].node, AwaitRestore: true})
	mallory, node := s.at(waits, "mallory"), s.at(waits, "n1")
	refusedAs(t, mallory.grant("mallory operator"), catalog.ErrUnavailable)
	refusedAs(t, mallory.createDatabase("early"), catalog.ErrUnavailable)
	_, err := (&served{t: t, cluster: mallory.cluster}).restore(backup, true)
	refusedAs(t, err, catalog.ErrAuthorization)
	must(mallory.cluster.Status(s.ctx(), &pb.StatusRequest{}))(t)
	if n := s.nodes[0].node.State().Counts(); n.Databases+n.Principals > 0 {
		t.Fatalf("%+v before the restore", n)
	}
	_, err = (&served{t: t, cluster: node.cluster}).restore(backup, true)
	s.ok(err)
	refusedAs(t, mallory.createDatabase("late"), catalog.ErrAuthorization)
	s.ok(s.at(waits, "alice").createDatabase("late"))
}
