package testinflate

import (
	"maps"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func TestVariants_FillTheLimit(t *testing.T) {
	const limit = 4000
	seen := map[string]bool{}
	for name, m := range Variants(&pb.CommandsRequest{}, limit) {
		seen[name] = true
		_, how, _ := strings.Cut(name, "/")
		fills := how == "empty" || how == "same" || how == "distinct" || how == "long" || how == "deep"
		n := proto.Size(m)
		tooSmall := fills && n < limit/2
		if n > limit || tooSmall {
			t.Errorf("variant %s has unexpected size %d for a limit of %d bytes", name, n, limit)
		}
	}

	for _, name := range []string{
		"put.value/long", "adjust_isr.changes.isr/distinct", "create_partitions.partitions.fields/deep",
		"create_table.buckets/max",
	} {
		if !seen["commands.command."+name] {
			t.Errorf("variant %s is missing", name)
		}
	}
}

func TestVariants_ContinueTheFirstTwoElements(t *testing.T) {
	change := func(bucket int32) *pb.ISRChange {
		return &pb.ISRChange{Bucket: &pb.BucketRef{TableId: 7, Bucket: bucket}, Isr: []int32{1}}
	}
	base := &pb.AdjustISRRequest{Changes: []*pb.ISRChange{change(0), change(3)}}
	got := maps.Collect(Variants(base, 4000))["changes/distinct=16"].(*pb.AdjustISRRequest).GetChanges()
	if len(got) != 16 || !proto.Equal(got[15], change(45)) || len(base.GetChanges()) != 2 {
		t.Errorf("variant changes = %v, base = %v; want a series of 16 changes and an unmodified base", got, base)
	}
}
