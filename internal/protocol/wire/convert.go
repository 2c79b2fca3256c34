package wire

import (
	"fmt"
	"maps"
	"math"
	"slices"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// invalid returns the error for a field value that the catalog cannot represent.
func invalid(field string, value any, want string) error {
	return &catalog.Error{
		Code:    catalog.ErrInvalidArgument,
		Message: fmt.Sprintf("%s is %v, want %s", field, value, want),
	}
}

type integer interface {
	~int8 | ~int16 | ~int32 | ~int64 | ~uint8 | ~uint16 | ~uint32 | ~uint64
}

// optToProto converts an optional integer to the pointer that protobuf uses for optional fields, and
// optFromProto converts it back. Both integer types must have the same width.
func optToProto[P, T integer](o catalog.Opt[T]) *P {
	if !o.Set {
		return nil
	}
	v := P(o.V)
	return &v
}

func optFromProto[T, P integer](p *P) catalog.Opt[T] {
	if p == nil {
		return catalog.Opt[T]{}
	}
	return catalog.Some(T(*p))
}

func optStringToProto(o catalog.Opt[string]) *string {
	if !o.Set {
		return nil
	}
	return &o.V
}

func optStringFromProto(p *string) catalog.Opt[string] {
	if p == nil {
		return catalog.Opt[string]{}
	}
	return catalog.Some(*p)
}

// convertInts converts a list of integers to another integer type of the same width.
func convertInts[To, From integer](in []From) []To {
	if len(in) == 0 {
		return nil
	}
	out := make([]To, len(in))
	for i, v := range in {
		out[i] = To(v)
	}
	return out
}

// convertEach converts a list by applying f to every element. An empty list becomes nil.
func convertEach[To, From any](in []From, f func(From) To) []To {
	if len(in) == 0 {
		return nil
	}
	out := make([]To, len(in))
	for i, v := range in {
		out[i] = f(v)
	}
	return out
}

// tryConvertEach converts a list and stops at the first error.
func tryConvertEach[To, From any](in []From, field string, f func(From) (To, error)) ([]To, error) {
	if len(in) == 0 {
		return nil, nil
	}
	out := make([]To, len(in))
	for i, v := range in {
		var err error
		out[i], err = f(v)
		if err != nil {
			return nil, fmt.Errorf("%s[%d]: %w", field, i, err)
		}
	}
	return out, nil
}

func propertiesToProto(in []catalog.Property) map[string]string {
	if len(in) == 0 {
		return nil
	}
	out := make(map[string]string, len(in))
	for _, p := range in {
		out[p.Key] = p.Value
	}
	return out
}

// PropertiesFromProto converts a map, such as a partition spec, to properties sorted by key.
func PropertiesFromProto(in map[string]string) []catalog.Property {
	var out []catalog.Property
	for _, k := range slices.Sorted(maps.Keys(in)) {
		out = append(out, catalog.Property{Key: k, Value: in[k]})
	}
	return out
}

func importIDToProto(id catalog.ImportID) *pb.ImportID {
	if id == (catalog.ImportID{}) {
		return nil
	}
	return &pb.ImportID{Incarnation: IncarnationToProto(id.Incarnation), Revision: uint64(id.Revision)}
}

func importIDFromProto(p *pb.ImportID) catalog.ImportID {
	return catalog.ImportID{
		Incarnation: IncarnationFromProto(p.GetIncarnation()),
		Revision:    catalog.Revision(p.GetRevision()),
	}
}

// LimitsToProto returns nil if no limit is set.
func LimitsToProto(l catalog.Limits) *pb.Limits {
	if l == (catalog.Limits{}) {
		return nil
	}
	return &pb.Limits{
		Buckets: l.Buckets, Partitions: l.Partitions, Replicas: l.Replicas, Bytes: l.Bytes, ZnodeBytes: l.ZnodeBytes,
		ReshardRate: l.ReshardRate,
	}
}

func limitsFromProto(p *pb.Limits) catalog.Limits {
	return catalog.Limits{
		Buckets: p.GetBuckets(), Partitions: p.GetPartitions(), Replicas: p.GetReplicas(), Bytes: p.GetBytes(),
		ZnodeBytes: p.GetZnodeBytes(), ReshardRate: p.GetReshardRate(),
	}
}

// byteField converts v to a byte, or returns an error if it is out of range.
func byteField(field string, v uint32) (uint8, error) {
	if v > math.MaxUint8 {
		return 0, invalid(field, v, "0..255")
	}
	return uint8(v), nil
}
