package client

import (
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// A call that waits for an election completes soon after the election ends. The backoff must not
// grow in proportion to the election's duration.
func TestClient_CompletesSoonAfterElection(t *testing.T) {
	for _, batching := range []bool{true, false} {
		inBubble(t, func(t *testing.T) {
			f := newFake(t, 3)
			c := f.client(WithTimeout(20*time.Second), WithBatching(batching))
			if _, err := allocate(t.Context(), c); err != nil {
				t.Fatal(err)
			}

			for without := 100 * time.Millisecond; without < 15*time.Second; without += without/4 + 50*time.Millisecond {
				late := max(250*time.Millisecond, without/10)
				elected := time.Now().Add(without)
				f.hook(func(*fakeNode, any) error {
					if time.Now().Before(elected) {
						return &catalog.NotLeaderError{}
					}
					return nil
				}, nil)

				if _, err := pb.NewKVClient(c).Put(t.Context(), &pb.PutRequest{Key: "k"}); err != nil {
					t.Fatal(err)
				}
				if got := time.Since(elected); got > late {
					t.Errorf("batching=%t: call completed %s after the end of a %s election, want at most %s",
						batching, got, without, late)
				}
				if _, err := allocate(t.Context(), c); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}
