package rpc

import (
	"bytes"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func TestCodec_NestingDepth(t *testing.T) {
	for lists, valid := range map[int]bool{49: true, 50: false} { // two messages per list
		v := structpb.NewStringValue("")
		for range lists {
			v = structpb.NewListValue(&structpb.ListValue{Values: []*structpb.Value{v}})
		}

		data, err := proto.Marshal(v)
		if err != nil {
			t.Fatal(err)
		}
		if err := unmarshal(data, new(structpb.Value)); (err == nil) != valid {
			t.Errorf("decoding %d nested lists returned unexpected result %v", lists, err)
		}
		if err := measure(v.ProtoReflect().Descriptor(), data).check(); (err == nil) != valid {
			t.Errorf("checking %d nested lists returned unexpected result %v", lists, err)
		}
	}
}

// FuzzMeasure checks that measure accounts for all of any message that the decoder accepts. For
// example, the decoder skips unknown groups, so a group must not hide later fields from measure.
func FuzzMeasure(f *testing.F) {
	ops := bytes.Repeat([]byte("\x1a\x00"), uncountedBytes)
	f.Add(ops)
	f.Add(append([]byte("\x7b\x7c"), ops...))
	f.Fuzz(func(t *testing.T, data []byte) {
		var m pb.TxnRequest
		got := measure(m.ProtoReflect().Descriptor(), data)
		if len(data) > uncountedBytes && got.check() == nil && unmarshal(data, &m) == nil && len(m.GetOps())+
			len(m.GetCompares()) > got.values {
			t.Errorf("measure counted only %d nested messages in %v", got.values, &m)
		}
	})
}
