package wire

import (
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// IncarnationToProto converts an incarnation to its message. The zero incarnation becomes nil.
func IncarnationToProto(i catalog.Incarnation) *pb.Incarnation {
	if i.IsZero() {
		return nil
	}
	return &pb.Incarnation{Number: i.Number, Random: i.Random}
}

// IncarnationFromProto converts a message to an incarnation. nil becomes the zero incarnation.
func IncarnationFromProto(p *pb.Incarnation) catalog.Incarnation {
	return catalog.Incarnation{Number: p.GetNumber(), Random: p.GetRandom()}
}
