package server

import (
	"iter"
	"strconv"
	"strings"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/ident"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// ListBuckets implements pb.PlacementServer.
func (s *service) ListBuckets(r *pb.ListBucketsRequest, out grpc.ServerStreamingServer[pb.ListBucketsResponse]) error {
	from, err := parseBucketPosition(r.GetFrom())
	if err != nil {
		return err
	}
	if from.table != "" && r.GetTable() != "" && from.table != r.GetTable() {
		return Reject(catalog.ErrInvalidArgument, "from is %.64q, must be a position in table %.64q", r.GetFrom(),
			r.GetTable())
	}

	v, err := s.readForList(out.Context(), r.GetConsistency())
	if err != nil {
		return err
	}

	tables, err := selectedTables(v.State, r)
	if err != nil {
		return err
	}

	sizes := sizeReader{node: s.node}
	list := chunker[*pb.Bucket]{limit: r.GetLimit(), send: func(rows []*pb.Bucket, next string) error {
		if r.GetSizes() {
			sizes.addToBuckets(out.Context(), rows)
		}
		return out.Send(&pb.ListBucketsResponse{Header: v.header, Buckets: rows, Next: next})
	}}
	perms := CallerPermissions(out.Context())
	filter := bucketFilter{leaderless: r.GetLeaderless(), underReplicated: r.GetUnderReplicated()}
	for t := range tables {
		if t.Path < from.table || !perms.Allows(catalog.Reader, t.Database()) {
			continue
		}
		start, err := from.startIn(t)
		if err != nil {
			return err
		}
		// The counts omit the buckets that a failover has not reached yet.
		mayMatch := v.FailingOver() || filter.matchesAny(v.UnhealthyBuckets(t))
		if !mayMatch {
			continue
		}
		if !addBuckets(&list, v.State, t, filter, start) {
			break
		}
	}
	return list.finish()
}

// selectedTables returns the tables that a request selects, in path order.
func selectedTables(st *state.State, r *pb.ListBucketsRequest) (iter.Seq[*catalog.Table], error) {
	database := r.GetDatabase()
	path := r.GetTable()
	switch {
	case database != "" && path != "":
		return nil, Reject(catalog.ErrInvalidArgument, "database and table are both set: specify at most one of them")
	case path != "":
		t, err := findTable(st, path, nil)
		return func(yield func(*catalog.Table) bool) { yield(t) }, err
	case database != "":
		if err := catalog.CheckDatabaseName(database); err != nil {
			return nil, err
		}
		_, err := findDatabase(st, database)
		return st.Tables(database), err
	}
	return st.Tables(""), nil
}

// addBuckets adds the matching buckets of a table to the list. It returns false if the list accepts
// no more rows.
func addBuckets(
	list *chunker[*pb.Bucket], st *state.State, t *catalog.Table, filter bucketFilter, from bucketPosition,
) bool {
	add := func(p *catalog.Partition, placement *catalog.Placement) bool {
		if placement == nil {
			return true
		}

		at := bucketPosition{table: t.Path}
		ref := catalog.BucketRef{Table: t.ID}
		if p != nil {
			at.partition = p.Name
			ref.Partition = catalog.Some(p.ID)
		}
		if at.partition == from.partition {
			at.bucket = from.bucket
		}

		for ; at.bucket < placement.Len(); at.bucket++ {
			ref.Bucket = catalog.BucketID(at.bucket)
			health, _ := st.BucketHealth(ref)
			if !filter.matches(health) {
				continue
			}

			row := wire.BucketToProto(st, t, p, at.bucket)
			row.SuccessorBuckets = st.SuccessorBuckets(ref.Object())
			if !list.add(at.String(), row) {
				return false
			}
		}
		return true
	}

	for p := range st.Partitions(t.ID, from.partition) {
		if !add(p, p.Placement) {
			return false
		}
	}
	return add(nil, t.Placement)
}

// bucketFilter selects the buckets that have any of the given problems. The zero value selects all
// buckets.
type bucketFilter struct{ leaderless, underReplicated bool }

func (f bucketFilter) matches(h catalog.BucketHealth) bool {
	switch {
	case f.selectsAll():
		return true
	case h == catalog.BucketLeaderless:
		return f.leaderless
	case h == catalog.BucketUnderReplicated, h == catalog.BucketBelowMinISR:
		return f.underReplicated
	}
	return false
}

func (f bucketFilter) selectsAll() bool { return f == bucketFilter{} }

// matchesAny reports whether a table can have a matching bucket, given its counts of unhealthy
// buckets.
func (f bucketFilter) matchesAny(n state.UnhealthyBuckets) bool {
	matchesLeaderless := f.leaderless && n.Leaderless > 0
	matchesUnderReplicated := f.underReplicated && n.UnderReplicated > 0
	return f.selectsAll() || matchesLeaderless || matchesUnderReplicated
}

// bucketPosition is a position in a list of buckets. The partition is empty in an unpartitioned table.
type bucketPosition struct {
	table, partition string
	bucket           int
}

// String returns the form that parseBucketPosition accepts.
func (p bucketPosition) String() string {
	return p.table + "/" + p.partition + "/" + strconv.Itoa(p.bucket)
}

// startIn returns the position at which the list starts in table t.
func (p bucketPosition) startIn(t *catalog.Table) (bucketPosition, error) {
	switch {
	case p.table != t.Path:
		return bucketPosition{}, nil
	case len(t.PartitionKeys) > 0 || p.partition == "":
		return p, nil
	case p.partition == "-": // the CLI prints this for an empty cell
		return bucketPosition{table: p.table, bucket: p.bucket}, nil
	}
	return p, Reject(catalog.ErrInvalidArgument, "from names partition %.64q, but table %s is not partitioned: use %s//%d",
		p.partition, t.Path, t.Path, p.bucket)
}

func parseBucketPosition(text string) (bucketPosition, error) {
	if text == "" {
		return bucketPosition{}, nil
	}

	first := strings.IndexByte(text, '/')
	last := strings.LastIndexByte(text, '/')
	bucket, err := strconv.Atoi(text[last+1:])
	validBucket := err == nil && bucket >= 0
	hasThreeParts := first != last
	if !hasThreeParts || !validBucket || !strings.Contains(text[:first], ".") {
		return bucketPosition{}, Reject(catalog.ErrInvalidArgument,
			"from is %.64q, must have the form DATABASE.TABLE/PARTITION/BUCKET", text)
	}

	p := bucketPosition{table: text[:first], partition: text[first+1 : last], bucket: bucket}
	for value := range strings.SplitSeq(p.partition, "$") {
		if p.partition != "" && !ident.Valid(value) {
			return p, Reject(catalog.ErrInvalidArgument,
				"from names partition %.64q, must be a partition name: its values without their keys, joined by '$'", p.partition)
		}
	}
	return p, nil
}
