package wire

import (
	"fmt"
	"math"
	"time"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// Level is how fresh the state of a read must be.
type Level uint8

// Levels of reads.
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
	// Revision that the state must have reached, with AtLeast.
	Revision catalog.Revision
	// Incarnation, if not zero, must be the cluster's.
	Incarnation catalog.Incarnation
	// MaxAge, with Stale, is how long ago the node may have last had contact with the
	// leader; 0: any time. It is sent in whole milliseconds.
	MaxAge time.Duration
}

// ConsistencyToProto converts c; the zero value becomes nil.
func ConsistencyToProto(c Consistency) *pb.Consistency {
	if c == (Consistency{}) {
		return nil
	}
	levels := [...]pb.ConsistencyLevel{
		Linearizable: pb.ConsistencyLevel_CONSISTENCY_LEVEL_LINEARIZABLE,
		AtLeast:      pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST,
		Stale:        pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE,
	}
	out := &pb.Consistency{MinRevision: uint64(c.Revision), Incarnation: api.IncarnationToProto(c.Incarnation), MaxAgeMs: uint64(c.MaxAge.Milliseconds())}
	if int(c.Level) < len(levels) {
		out.Level = levels[c.Level]
	}
	return out
}

// ConsistencyFromProto checks and converts p; nil is linearizable. An unknown
// level, and a revision or an age without the level that uses it, are refused.
func ConsistencyFromProto(p *pb.Consistency) (Consistency, error) {
	const most = uint64(math.MaxInt64 / time.Millisecond)
	if p.GetMaxAgeMs() > most {
		return Consistency{}, invalid("consistency.max_age_ms", p.GetMaxAgeMs(), fmt.Sprintf("%d or below", most))
	}
	if p.GetMaxAgeMs() != 0 && p.GetLevel() != pb.ConsistencyLevel_CONSISTENCY_LEVEL_STALE {
		return Consistency{}, invalid("consistency.max_age_ms", p.GetMaxAgeMs(), "0 unless the level is STALE")
	}
	c := Consistency{MaxAge: time.Duration(p.GetMaxAgeMs()) * time.Millisecond, Revision: catalog.Revision(p.GetMinRevision()), Incarnation: api.IncarnationFromProto(p.GetIncarnation())}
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

// Ref identifies a write for exactly-once. The zero Ref is not deduplicated.
type Ref struct {
	Client        catalog.ClientID
	Sequence, Ack uint64
}

// refFromProto checks and converts p. Without a client there is no sequence and
// no watermark; a client's sequences begin at 1.
func refFromProto(p *pb.ClientRef) (Ref, error) {
	r := Ref{Client: catalog.ClientID(p.GetClientId()), Sequence: p.GetSequence(), Ack: p.GetAck()}
	switch {
	case r.Client == 0 && r.Sequence != 0:
		return Ref{}, invalid("client.sequence", r.Sequence, "0 while client.client_id is 0")
	case r.Client == 0 && r.Ack != 0:
		return Ref{}, invalid("client.ack", r.Ack, "0 while client.client_id is 0")
	case r.Client != 0 && r.Sequence == 0:
		return Ref{}, invalid("client.sequence", 0, "1 or above")
	}
	return r, nil
}

// Header returns the header of a response from the state at a revision.
func Header(i catalog.Incarnation, r catalog.Revision) *pb.ResponseHeader {
	return &pb.ResponseHeader{Incarnation: api.IncarnationToProto(i), Revision: uint64(r)}
}

// WatchRequestCheck refuses a watch that contradicts itself.
func WatchRequestCheck(r *pb.WatchRequest) error {
	f := r.GetFilter()
	switch {
	case f.GetDatabase() != "" && f.GetTable() != "":
		return invalid("filter.table", f.GetTable(), "empty while filter.database is set")
	case r.UntilRevision != nil && r.FromRevision != nil && r.GetUntilRevision() < r.GetFromRevision():
		return invalid("until_revision", r.GetUntilRevision(), "from_revision or above")
	case r.Incarnation != nil && r.FromRevision == nil:
		return invalid("incarnation", api.IncarnationFromProto(r.Incarnation), "none without from_revision")
	}
	for _, k := range f.GetKinds() {
		if k < pb.ObjectKind_OBJECT_KIND_CLUSTER || k > pb.ObjectKind_OBJECT_KIND_CLIENT {
			return invalid("filter.kinds", int32(k), "a known kind (1..12)")
		}
	}
	return nil
}

// StreamRef returns the reference of one command in a batch stream. Without a client
// the sequence only identifies the command within its stream, and the Ref is zero. With
// a client it is checked as in RefFromProto.
func StreamRef(m *pb.CommandsRequest, c *pb.SequencedCommand) (Ref, error) {
	if m.GetClientId() == 0 {
		if m.GetAck() != 0 {
			return Ref{}, invalid("ack", m.GetAck(), "0 while client_id is 0")
		}
		return Ref{}, nil
	}
	return refFromProto(&pb.ClientRef{ClientId: m.GetClientId(), Sequence: c.GetSequence(), Ack: m.GetAck()})
}

// OutcomeToProto makes the response to one command of a batch stream: the result of an
// executed command, which may be a refusal, or the error because of which it was not
// executed, or may not have been.
func OutcomeToProto(sequence uint64, r *catalog.Result, err error) *pb.CommandOutcome {
	out := &pb.CommandOutcome{Sequence: sequence}
	if err != nil {
		out.Outcome = &pb.CommandOutcome_Error{Error: api.ErrorToProto(err)}
		return out
	}
	out.Outcome = &pb.CommandOutcome_Result{Result: ResultToProto(r)}
	return out
}
