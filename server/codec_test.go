package server

import (
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"
)

func TestCodec_NestingDepth(t *testing.T) {
	for _, padding := range []int{0, uncountedBytes} {
		for lists, valid := range map[int]bool{49: true, 50: false} { // two messages per list
			v := structpb.NewStringValue(strings.Repeat("x", padding))
			for range lists {
				v = structpb.NewListValue(&structpb.ListValue{Values: []*structpb.Value{v}})
			}
			data := must(proto.Marshal(v))(t)
			err := codec{refused: func() {}}.Unmarshal(mem.BufferSlice{mem.SliceBuffer(data)}, new(structpb.Value))
			if (err == nil) != valid {
				t.Errorf("decode %d lists in %d bytes: %v", lists, len(data), err)
			}
			if err := checkValues(v.ProtoReflect().Descriptor(), data); padding > 0 && (err == nil) != valid {
				t.Errorf("check %d lists: %v", lists, err)
			}
		}
	}
}

func TestHTTP_NestingDepth(t *testing.T) {
	w, _ := newWeb(t)
	for objects, want := range map[int]int{30: http.StatusBadRequest, 31: http.StatusRequestEntityTooLarge} {
		body := `{"partitions":[` + strings.Repeat(`{"a":`, objects) + "0" + strings.Repeat("}", objects) + "]}"
		if code, text, _ := w.do("POST", "/v1/tables/a.b/partitions", body); code != want {
			t.Errorf("%d objects: %d %s, want %d", objects, code, text, want)
		}
	}
}
