package wire

import (
	"fmt"
	"math"
	"time"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Read is a request that specifies a consistency level.
type Read interface{ GetConsistency() *pb.Consistency }

// Level is the consistency level of a read.
type Level uint8

// Consistency levels.
const (
	Linearizable Level = iota
	AtLeast
	Stale
)

// String returns the name used by flags: linearizable, at-least or stale.
func (l Level) String() string {
	switch l {
	case Linearizable:
		return "linearizable"
	case AtLeast:
		return "at-least"
	case Stale:
		return "stale"
	}
	return "unknown"
}

// Consistency is the consistency that a read requires. The zero value is linearizable.
type Consistency struct {
	Level Level
	// Revision is the minimum revision for AtLeast.
	Revision catalog.Revision
	// If Incarnation is not zero, the read fails unless it matches the cluster's current
	// incarnation.
	Incarnation catalog.Incarnation
	// MaxAge applies to Stale reads. It is the maximum time since the node's last contact with the
	// leader. Zero means no limit. It is truncated to milliseconds on the wire.
	MaxAge time.Duration
}

// ConsistencyToProto converts c to its message. The zero value becomes nil.
func ConsistencyToProto(c Consistency) *pb.Consistency {
	if c == (Consistency{}) {
		return nil
	}

	levels := [...]pb.ConsistencyLevel{
		Linearizable: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE,
		AtLeast:      pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST,
		Stale:        pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE,
	}
	out := &pb.Consistency{
		MinRevision: uint64(c.Revision), Incarnation: IncarnationToProto(c.Incarnation),
		MaxAgeMs: uint64(c.MaxAge.Milliseconds()),
	}
	if int(c.Level) < len(levels) {
		out.Level = levels[c.Level]
	}
	return out
}

// ConsistencyFromProto validates and converts p. Nil means linearizable. It rejects an unknown
// level. It also rejects a revision or maximum age if the level does not support that field.
func ConsistencyFromProto(p *pb.Consistency) (Consistency, error) {
	const maxAgeMs = uint64(math.MaxInt64 / time.Millisecond)
	if p.GetMaxAgeMs() > maxAgeMs {
		return Consistency{}, invalid("consistency.max_age_ms", p.GetMaxAgeMs(), fmt.Sprintf("at most %d", maxAgeMs))
	}
	if p.GetMaxAgeMs() != 0 && p.GetLevel() != pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE {
		return Consistency{}, invalid("consistency.max_age_ms", p.GetMaxAgeMs(), "0 unless the level is STALE")
	}

	c := Consistency{
		MaxAge: time.Duration(p.GetMaxAgeMs()) * time.Millisecond, Revision: catalog.Revision(p.GetMinRevision()),
		Incarnation: IncarnationFromProto(p.GetIncarnation()),
	}
	switch p.GetLevel() {
	case pb.ConsistencyLevel_CONSISTENCY_LEVEL_UNSPECIFIED, pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE:
		c.Level = Linearizable
	case pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST:
		c.Level = AtLeast
		return c, nil
	case pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE:
		c.Level = Stale
	default:
		return Consistency{}, invalid("consistency.level", int32(p.GetLevel()), "a known level (1..3)")
	}

	if c.Revision != 0 {
		return Consistency{}, invalid("consistency.min_revision", uint64(c.Revision), "0 unless the level is AT_LEAST")
	}
	return c, nil
}

// Ref identifies a write for deduplication. A write with the zero Ref is not deduplicated.
type Ref struct {
	Client   catalog.ClientID
	Sequence uint64
	Ack      uint64
}

// refFromProto validates and converts p. Sequence numbers start at 1. The sequence and ack fields
// may be set only if the client ID is set.
func refFromProto(p *pb.ClientRef) (Ref, error) {
	r := Ref{Client: catalog.ClientID(p.GetClientId()), Sequence: p.GetSequence(), Ack: p.GetAck()}
	switch {
	case r.Client == 0 && r.Sequence != 0:
		return Ref{}, invalid("client.sequence", r.Sequence, "0 when client.client_id is 0")
	case r.Client == 0 && r.Ack != 0:
		return Ref{}, invalid("client.ack", r.Ack, "0 when client.client_id is 0")
	case r.Client != 0 && r.Sequence == 0:
		return Ref{}, invalid("client.sequence", 0, "at least 1")
	}
	return r, nil
}

// DryRunRef returns a client reference with which a write is authorized, but never executed. The reference is invalid,
// and a node reports that only to a caller that has the write's permission.
func DryRunRef() *pb.ClientRef { return &pb.ClientRef{Sequence: 1} }

// Header returns the response header for the given incarnation and revision.
func Header(i catalog.Incarnation, r catalog.Revision) *pb.ResponseHeader {
	return &pb.ResponseHeader{Incarnation: IncarnationToProto(i), Revision: uint64(r)}
}

// ValidateWatchRequest rejects a watch request with invalid or contradictory fields.
func ValidateWatchRequest(r *pb.WatchRequest) error {
	f := r.GetFilter()
	switch {
	case f.GetDatabase() != "" && f.GetTable() != "":
		return invalid("filter.table", f.GetTable(), "an empty string when filter.database is set")
	case r.UntilRevision != nil && r.FromRevision != nil && r.GetUntilRevision() < r.GetFromRevision():
		return invalid("until_revision", r.GetUntilRevision(), "at least from_revision")
	case r.Incarnation != nil && r.FromRevision == nil:
		return invalid("incarnation", IncarnationFromProto(r.Incarnation), "it unset when from_revision is unset")
	}

	for _, k := range f.GetKinds() {
		if k < pb.ObjectKind_OBJECT_KIND_CLUSTER || k > pb.ObjectKind_OBJECT_KIND_IMPORT {
			return invalid("filter.kinds", int32(k), "a known kind (1..11)")
		}
	}
	return nil
}

// StreamRef returns the Ref of one command in a batch stream. If there is no client ID, the
// sequence number only identifies the command within its stream, and the Ref is zero. If there is a
// client ID, the Ref is validated in the same way as for a unary write.
func StreamRef(m *pb.CommandsRequest, c *pb.SequencedCommand) (Ref, error) {
	if m.GetClientId() == 0 {
		if m.GetAck() != 0 {
			return Ref{}, invalid("ack", m.GetAck(), "0 when client_id is 0")
		}
		return Ref{}, nil
	}
	return refFromProto(&pb.ClientRef{ClientId: m.GetClientId(), Sequence: c.GetSequence(), Ack: m.GetAck()})
}

// OutcomeToProto returns the response to one command of a batch stream. If err is nil, the command
// was executed and r is its result, which may be a rejection. Otherwise, the command was not
// executed or its outcome is unknown.
func OutcomeToProto(sequence uint64, r *catalog.Result, err error) *pb.CommandOutcome {
	out := &pb.CommandOutcome{Sequence: sequence}
	if err != nil {
		out.Outcome = &pb.CommandOutcome_Error{Error: api.ErrorToProto(err)}
		return out
	}
	out.Outcome = &pb.CommandOutcome_Result{Result: ResultToProto(r)}
	return out
}
