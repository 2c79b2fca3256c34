package feed

import (
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/syscmd"
)

// A server is assigned replicas while it is offline. It is later notified of both the assignment
// and the deletion of those replicas, whether it resumes its feed or starts from a snapshot.
func TestFeed_ReplicasAssignedWhileOffline(t *testing.T) {
	const offline = 2
	tx := state.New().Begin()
	f := New(offline)
	resumed := newServerState()
	env := state.Envelope{Wall: 1}
	do := func(c catalog.Command) {
		t.Helper()
		res, ev := tx.Apply(tx.View().Revision()+1, env, c)
		if res.Err() != nil || ev == nil {
			t.Fatalf("%s returned error %v and event %v, want an event and no error", c.Kind(), res.Err(), ev)
		}
		if step, ok := f.Event(ev, tx.Publish()); ok {
			resumed.take(t, step)
		}
	}

	register := func(id catalog.ServerID) {
		do(syscmd.RegisterServer{ID: id, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 5000})
	}
	server := func(id catalog.ServerID) *catalog.Server {
		v, _ := tx.View().Server(id)
		return v
	}

	for id := range catalog.ServerID(3) {
		register(id)
	}

	env.Lease = 5000
	do(state.ExpireServers{Servers: []state.Expiry{
		{ID: offline, Incarnation: server(offline).Incarnation, RenewRevision: server(offline).RenewRevision},
	}})

	do(catalog.CreateDatabase{Name: "d"})
	do(catalog.CreateTable{
		Table: "d.t", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PartitionKeys:     []string{"dt"},
		ReplicationFactor: 3,
	})

	specs := []catalog.PartitionSpec{{{Key: "dt", Value: "kept"}}, {{Key: "dt", Value: "dropped"}}}
	do(catalog.CreatePartitions{Table: "d.t", Specs: specs})
	do(catalog.DropPartitions{Table: "d.t", Specs: specs[1:]})
	do(catalog.Purge{Table: "d.t"})
	register(offline)

	step := firstPart(f, tx.Publish())
	if len(step.Activations) != 1 || len(step.Deletions) != 1 || len(resumed.Buckets) != 1 || len(resumed.Deletions) != 1 {
		t.Fatalf("snapshot = %+v and resumed feed = %+v, want one activation and one deletion in each", step, resumed)
	}

	a := step.Activations[0]
	d := step.Deletions[0]
	if slices.Contains(a.State.ISR, offline) {
		t.Fatalf("server %d was added to ISR %v before it caught up", offline, a.State.ISR)
	}

	do(syscmd.AdjustISR{
		Server: a.State.Leader, Incarnation: server(a.State.Leader).Incarnation,
		Changes: []syscmd.ISRChange{
			{
				Bucket: a.Bucket, LeaderEpoch: a.State.LeaderEpoch, BucketEpoch: a.State.BucketEpoch,
				Coordinator: a.State.CoordinatorEpoch, ISR: a.Replicas,
				Added: []catalog.Lease{{ID: offline, Incarnation: server(offline).Incarnation}},
			},
		},
	})

	for _, a := range resumed.Buckets {
		if !slices.Contains(a.State.ISR, offline) {
			t.Errorf("server %d is missing from ISR %v", offline, a.State.ISR)
		}
	}

	do(syscmd.AckDeletion{Server: offline, Incarnation: server(offline).Incarnation, Objects: []syscmd.DeletionAck{
		{Table: d.Table, Partition: d.Partition},
	}})

	if left := firstPart(f, tx.Publish()).Deletions; len(left) != 0 {
		t.Errorf("deletions after the acknowledgment = %v, want none", left)
	}
}

func firstPart(f *Feed, st *state.State) Step {
	for part := range f.Snapshot(st) {
		return part
	}
	return Step{}
}
