package history

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

// Subject is a table or partition whose rows are written and read while an operator reshards, drops, undrops and purges
// it. Only a rival ever has the same name. These rules apply:
//
//  1. Whenever it is served, each key has its acknowledged rows once and in order, unless they were given up; see checkRows.
//  2. A reader gets each row once, or an error that is true; see consumer.
//  3. An undrop brings it back, unless it may have been released, or the catalog has gone back to a state in which it is
//     not live.
//  4. It does not return after a purge, unless the catalog has gone back since.
//  5. Its grace period gets no shorter without consent.
//
// Its exported methods are safe for concurrent use.
type Subject struct {
	mix
	cluster *cluster.Cluster
	history *History
	// id is unique in the run, and is part of each row.
	id string
	// The partition is empty if the table has none.
	database, table, partition string
	// original is the subject whose name a rival has taken, and otherwise nil.
	original *Subject

	// These fields describe its creation.
	first      identity
	created    timeline
	createdAt  time.Duration
	start      checkpoint
	clockSkips int

	// checked is the last timeline in which the workload has looked for it, and purged the one of its purge.
	checked, purged timeline
	writers         []*keyWriter
	consumer        consumer

	firstDrop      atomic.Pointer[time.Time]  // when it was sent
	repaired       atomic.Pointer[checkpoint] // when its destroyed rows were last given up
	undrops        atomic.Int64
	mayBePurged    atomic.Bool
	mayBeEmptied   atomic.Bool // by the operator
	mayBeResharded atomic.Bool
	isGraceEnded   atomic.Bool // for its sources

	mu sync.Mutex // protects the fields below
	// successors has the committed successors that have been counted.
	successors map[catalog.ObjectRef]bool
	// counted has the setbacks that have been counted for each reshard, by its start revision.
	counted map[catalog.Revision]setbacks
}

// identity tells objects apart, even if a rollback has given them the same ID.
type identity struct {
	Object   catalog.ObjectRef
	creation catalog.Creation
}

// timeline identifies a period in which the catalog has not gone back.
type timeline struct {
	incarnation catalog.Incarnation
	reverts     int
}

func newSubject(c *cluster.Cluster, h *History, id string, m mix) *Subject {
	s := &Subject{
		mix: m, cluster: c, history: h, id: id, database: "rows", successors: map[catalog.ObjectRef]bool{},
		counted: map[catalog.Revision]setbacks{},
	}
	switch m.scope {
	case dropsPartition:
		s.partition = "p"
	case dropsDatabase:
		s.database = id
	default:
	}
	s.table = s.database + "." + id

	for key := range m.keys {
		s.writers = append(s.writers, s.newWriter(key))
	}
	s.consumer.subject = s
	s.consumer.restart()
	return s
}

// newRival returns what a writer creates if it finds that s is gone.
func (s *Subject) newRival() *Subject {
	rival := newSubject(s.cluster, s.history, s.id, s.mix)
	rival.id = fmt.Sprint(s.id, "-rival", s.history.now().Microseconds())
	rival.original = s
	return rival
}

func (s *Subject) String() string { return strings.TrimSuffix(s.table+"/"+s.partition, "/") }

func (s *Subject) partitionSpec() catalog.PartitionSpec {
	if s.partition == "" {
		return nil
	}
	return catalog.PartitionSpec{{Key: "p", Value: s.partition}}
}

func (s *Subject) create(ctx context.Context, cl *client.Client) error {
	s.createdAt = s.history.now()
	s.start = s.now()
	s.clockSkips = s.cluster.Counts()["clock-skip"]

	if _, err := cl.Do(ctx, catalog.CreateDatabase{Name: s.database, IfNotExists: true}); err != nil {
		return err
	}
	create := catalog.CreateTable{
		Table: s.table, Columns: []catalog.NewColumn{{Name: "k", Type: "INT NOT NULL"}, {Name: "p", Type: "STRING"}},
		BucketKeys: []string{"k"}, Buckets: catalog.Some(s.counts[0]), ReplicationFactor: RowReplicas, IfNotExists: true,
		Properties: []catalog.Property{{Key: catalog.PropGracePeriod, Value: s.grace()}},
	}
	if s.partition != "" {
		create.PartitionKeys = []string{"p"}
	}
	if _, err := cl.Do(ctx, create); err != nil {
		return err
	}
	if s.partition != "" {
		if err := cl.CreatePartition(ctx, s.table, s.partition); err != nil {
			return err
		}
	}

	now, err := s.locate(ctx, cl)
	s.first = now.identity
	s.created = now.timeline
	s.checked = now.timeline
	return err
}

// SubjectState is the table or partition that has the name of a Subject.
type SubjectState struct {
	identity
	Placement *catalog.Placement // nil if it has no replicas
	Reshard   *catalog.Reshard   // nil if none is in progress
	origin    *catalog.Origin
	timeline  timeline
}

// locate finds the object that has the name. If there is none, its error satisfies isAbsent.
func (s *Subject) locate(ctx context.Context, cl *client.Client) (SubjectState, error) {
	reverts := s.cluster.Counts()["revert"]
	if s.partition == "" {
		t, meta, err := cl.Table(ctx, s.table)
		if err != nil {
			return SubjectState{}, err
		}
		return SubjectState{
			identity: identity{
				catalog.ObjectRef{Table: t.ID},
				catalog.Creation{Revision: t.CreateRevision, Time: t.CreateTime},
			},
			Placement: t.Placement,
			Reshard:   t.Reshard,
			origin:    t.Origin,
			timeline:  timeline{meta.Incarnation, reverts},
		}, nil
	}

	row, meta, err := cl.Partition(ctx, s.table, s.partition)
	if err != nil {
		return SubjectState{}, err
	}
	p := row.Partition
	object := catalog.ObjectRef{Table: p.Table, Partition: catalog.Some(p.ID)}
	return SubjectState{
		identity:  identity{object, catalog.Creation{Revision: p.CreateRevision, Time: p.CreateTime}},
		Placement: p.Placement, Reshard: p.Reshard, origin: p.Origin, timeline: timeline{meta.Incarnation, reverts},
	}, nil
}

var errNameTaken = errors.New("another object has the name")

func isAbsent(err error) bool {
	return errors.Is(err, catalog.ErrDatabaseNotExist) || errors.Is(err, catalog.ErrTableNotExist) ||
		errors.Is(err, catalog.ErrPartitionNotExists) || errors.Is(err, errNameTaken)
}

// owns reports whether an object with the subject's name has its rows. A rival is never resharded.
func (s *Subject) owns(object catalog.ObjectRef, origin *catalog.Origin) bool {
	if origin != nil {
		return s.original == nil
	}
	return object == s.first.Object
}

// find is like locate, but ignores a rival.
func (s *Subject) find(ctx context.Context, cl *client.Client) (SubjectState, error) {
	now, err := s.locate(ctx, cl)
	if err != nil {
		return SubjectState{}, err
	}

	hasReusedID := now.origin == nil && now.creation != s.first.creation
	if !s.owns(now.Object, now.origin) || hasReusedID {
		return SubjectState{}, errNameTaken
	}
	return now, nil
}

// Observe reads the current state, and counts the commits and setbacks that it shows.
func (s *Subject) Observe(ctx context.Context, cl *client.Client) (SubjectState, error) {
	now, err := s.find(ctx, cl)
	if err != nil {
		return SubjectState{}, err
	}
	if now.Placement == nil {
		return SubjectState{}, fmt.Errorf("%s has no replicas", now.Object)
	}

	s.addOrigin(now.Object, now.origin)
	if now.Reshard != nil {
		s.countSetbacks(now.Reshard)
	}
	s.history.setOngoing(s, duringDrop, false)
	s.history.setOngoing(s, duringReshard, now.Reshard != nil)
	s.history.setOngoing(s, duringKeptSource, now.origin != nil && !s.mayLackSources())
	return now, nil
}

func (s *Subject) currentTimeline(ctx context.Context, cl *client.Client) (timeline, error) {
	_, meta, err := cl.Servers(ctx)
	return timeline{incarnation: meta.Incarnation, reverts: s.cluster.Counts()["revert"]}, err
}

func (h *History) addSubject(s *Subject) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.subjects = append(h.subjects, s)
}

// Subjects returns the subjects that the workloads have created.
func (h *History) Subjects() []*Subject {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.subjects)
}

// SteadySubjects returns those that are never dropped.
func (h *History) SteadySubjects() []*Subject {
	return slices.DeleteFunc(h.Subjects(), func(s *Subject) bool { return s.isDropped })
}

// subjectsOf returns the subjects that may own a bucket.
func (h *History) subjectsOf(b *pb.Bucket) []*Subject {
	return slices.DeleteFunc(h.Subjects(), func(s *Subject) bool {
		mayOwn := s.first.Object == objectOfBucket(b) || s.mayBeResharded.Load()
		return s.table != b.GetTable() || s.partition != b.GetPartition() || !mayOwn
	})
}
