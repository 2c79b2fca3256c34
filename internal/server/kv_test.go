package server_test

import (
	"fmt"
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

// A list with a queue token has the head of the queue, the preceding entry and the token's own entry.
func TestList_Queue(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		tokens := map[string]uint64{}
		for _, entry := range []string{"e", "d", "c", "b", "a"} { // not in key order
			for _, other := range []string{"lock/p/", "lock/q/nested/", "lock/r/", "election/q/"} {
				s.Put(other + entry)
			}
			tokens[entry] = s.Put("lock/q/" + entry)
		}
		s.Put("lock/q/e") // an update keeps the position
		testkit.Must(s.KV.Delete(s.Ctx(), &pb.DeleteRequest{Key: "lock/q/c"}))(t)

		for entry, want := range map[string]string{"none": "e", "e": "e", "d": "ed", "c": "ed", "b": "edb", "a": "eba"} {
			stream, err := s.KV.List(s.Ctx(), &pb.ListRequest{Prefix: "lock/q/", QueueToken: new(tokens[entry])})
			var got strings.Builder
			for _, row := range all(t, stream, err)[0].GetKeyValues() {
				fmt.Fprint(&got, strings.TrimPrefix(row.GetKey(), "lock/q/"))
			}
			if got.String() != want {
				t.Errorf("the token of entry %s lists the entries %q, want %q", entry, got.String(), want)
			}
		}

		for _, r := range []*pb.ListRequest{{}, {Prefix: "q/"}, {Prefix: "lock/q/a"}, {Prefix: "lock/q/", From: "lock/q/b"}} {
			r.QueueToken = new(uint64(1))
			_, err := testkit.Must(s.KV.List(s.Ctx(), r))(t).Recv()
			wantCode(t, err, catalog.ErrInvalidArgument)
		}
	})
}
