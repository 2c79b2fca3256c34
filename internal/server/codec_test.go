package server

import (
	"net/http"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"
)

func TestCodec_NestingDepth(t *testing.T) {
	for lists, valid := range map[int]bool{49: true, 50: false} { // two messages per list
		v := structpb.NewStringValue("")
		for range lists {
			v = structpb.NewListValue(&structpb.ListValue{Values: []*structpb.Value{v}})
		}
		data := must(proto.Marshal(v))(t)
		if err := unmarshal(data, new(structpb.Value)); (err == nil) != valid {
			t.Errorf("decode %d lists: %v", lists, err)
		}
		if err := measure(v.ProtoReflect().Descriptor(), data).check(); (err == nil) != valid {
			t.Errorf("check %d lists: %v", lists, err)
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
