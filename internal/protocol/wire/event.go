package wire

import (
	"errors"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// ResultToProto converts a result to its message.
func ResultToProto(r *catalog.Result) *pb.Result {
	out := &pb.Result{
		Revision: uint64(r.Revision), Changed: r.Changed, More: r.More, TableId: optToProto[uint64](r.Table),
		PartitionIds: convertEach(r.Partitions, func(i catalog.IDRange) *pb.IDRange {
			return &pb.IDRange{First: i.First, Count: i.Count}
		}),
		Truncated: r.Truncated, BucketCount: r.BucketCount, LayoutEpoch: uint64(r.LayoutEpoch), Version: r.Version,
		Deleted: r.Deleted, FirstId: r.FirstID, ClientId: uint64(r.Client), ServerIncarnation: uint64(r.ServerIncarnation),
		BucketCodes: convertInts[int32](r.Buckets), Moves: r.Moves, LedBuckets: r.LedBuckets, LostBuckets: r.LostBuckets,
		PendingRescale: pendingRescaleToProto(r.PendingRescale), KeepUntilMs: int64(r.KeepUntil),
	}

	if err := r.Err(); err != nil {
		out.Rejection = api.ErrorToProto(err)
	}
	return out
}

// ResultFromProto converts a message to a result. Nil becomes the zero result.
func ResultFromProto(p *pb.Result) catalog.Result {
	r := catalog.Result{
		Revision: catalog.Revision(p.GetRevision()), Changed: p.GetChanged(), More: p.GetMore(),
		Partitions: convertEach(p.GetPartitionIds(), func(i *pb.IDRange) catalog.IDRange {
			return catalog.IDRange{First: i.GetFirst(), Count: i.GetCount()}
		}),
		Truncated: p.GetTruncated(), BucketCount: p.GetBucketCount(),
		LayoutEpoch: catalog.Epoch(p.GetLayoutEpoch()), Version: p.GetVersion(), Deleted: p.GetDeleted(),
		FirstID: p.GetFirstId(), Client: catalog.ClientID(p.GetClientId()),
		ServerIncarnation: catalog.ServerIncarnation(p.GetServerIncarnation()),
		Buckets:           convertInts[catalog.Code](p.GetBucketCodes()), Moves: p.GetMoves(), LedBuckets: p.GetLedBuckets(),
		LostBuckets: p.GetLostBuckets(), PendingRescale: pendingRescaleFromProto(p.GetPendingRescale()),
		KeepUntil: catalog.Millis(p.GetKeepUntilMs()),
	}
	if p != nil {
		r.Table = optFromProto[catalog.TableID](p.TableId)
	}

	if e := p.GetRejection(); e != nil {
		err := api.ErrorFromProto(e)
		r.Rejection = catalog.Error{Code: api.CodeOf(err), Message: e.GetMessage()}
		if detailed, ok := errors.AsType[*catalog.Error](err); ok {
			r.Rejection = *detailed
		}
	}
	return r
}

// EventToProto converts an event to a single batch. If the before argument is true, the batch
// includes the previous versions of updated rows. See ObjectToProto for the tables argument.
func EventToProto(e *catalog.Event, before bool, tables func(catalog.TableID) *catalog.Table) (*pb.EventBatch, error) {
	out := &pb.EventBatch{
		Revision: uint64(e.Revision), Command: e.Kind.String(), CommandKind: uint32(e.Kind),
		CommitTimeMs: int64(e.CommitTime), Actor: e.Actor,
	}
	changes, err := tryConvertEach(e.Changes, "changes", func(c catalog.Change) (*pb.Change, error) {
		return changeToProto(c, before, tables)
	})
	if err != nil {
		return nil, err
	}
	out.Changes = changes
	return out, nil
}

func changeToProto(c catalog.Change, before bool, tables func(catalog.TableID) *catalog.Table) (*pb.Change, error) {
	out := &pb.Change{Type: pb.ChangeType_CHANGE_TYPE_UPDATED}
	switch {
	case c.Before == nil:
		out.Type = pb.ChangeType_CHANGE_TYPE_CREATED
	case c.After == nil:
		out.Type = pb.ChangeType_CHANGE_TYPE_DELETED
	}

	var err error
	if c.After != nil {
		out.After, err = ObjectToProto(c.After, tables)
		if err != nil {
			return nil, err
		}
	}
	includeBefore := before || c.After == nil // a deletion has no other version to identify the row
	if c.Before != nil && includeBefore {
		out.Before, err = ObjectToProto(c.Before, tables)
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

// EventFromProto validates and converts a complete batch. The caller must join fragments first. If
// an update was sent without the previous version of the row, Change.Before is nil. Such an update
// looks like a creation, and only the protobuf message distinguishes the two.
func EventFromProto(p *pb.EventBatch) (*catalog.Event, error) {
	kind, err := byteField("command_kind", p.GetCommandKind())
	if err != nil {
		return nil, err
	}
	changes, err := tryConvertEach(p.GetChanges(), "changes", changeFromProto)
	if err != nil {
		return nil, err
	}
	return &catalog.Event{
		Revision: catalog.Revision(p.GetRevision()), Kind: catalog.Kind(kind),
		CommitTime: catalog.Millis(p.GetCommitTimeMs()), Actor: p.GetActor(), Changes: changes,
	}, nil
}

func changeFromProto(p *pb.Change) (c catalog.Change, err error) {
	if p.GetBefore() != nil {
		c.Before, err = ObjectFromProto(p.GetBefore())
		if err != nil {
			return catalog.Change{}, err
		}
	}
	if p.GetAfter() != nil {
		c.After, err = ObjectFromProto(p.GetAfter())
		if err != nil {
			return catalog.Change{}, err
		}
	}

	switch p.GetType() {
	case pb.ChangeType_CHANGE_TYPE_CREATED:
		if c.After == nil || c.Before != nil {
			return catalog.Change{}, invalid("change.type", "CREATED", "change.after to be set and change.before to be unset")
		}
	case pb.ChangeType_CHANGE_TYPE_UPDATED:
		if c.After == nil {
			return catalog.Change{}, invalid("change.after", "not set", "the updated row")
		}
	case pb.ChangeType_CHANGE_TYPE_DELETED:
		if c.Before == nil || c.After != nil {
			return catalog.Change{}, invalid("change.type", "DELETED", "change.before to be set and change.after to be unset")
		}
	default:
		return catalog.Change{}, invalid("change.type", int32(p.GetType()), "a known type (1..3)")
	}
	return c, nil
}

// JoinFragments appends the changes in the next fragment to batch, and reports whether the batch is
// complete. The batch and the fragment must have the same revision. Afterward, they share memory.
func JoinFragments(batch, next *pb.EventBatch) (whole bool, err error) {
	if batch.GetRevision() != next.GetRevision() {
		return false, invalid("batch.revision", next.GetRevision(), "the revision of the previous fragment")
	}
	batch.Changes = append(batch.Changes, next.GetChanges()...)
	batch.More = next.GetMore()
	return !batch.More, nil
}
