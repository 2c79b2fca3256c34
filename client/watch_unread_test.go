package client_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// If a caller does not read its watch for minutes, the server ends the stream. The watch continues
// without a gap when the caller reads again.
func TestCluster_WatchUnread(t *testing.T) {
	testkit.FullOnly(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		cl := c.client()
		w, err := cl.Watch(t.Context(), client.WatchOptions{
			From: catalog.Some(catalog.Revision(0)), Filter: client.WatchFilter{KeyPrefix: "k"},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close() // Close never fails

		const keys = 60
		for i := range keys {
			if _, err := cl.Do(t.Context(), catalog.PutKV{
				Key: fmt.Sprintf("k%02d", i), Value: make([]byte, 100_000),
			}); err != nil {
				t.Fatal(err)
			}
		}

		cut := 0.0
		for began := time.Now(); cut == 0 && time.Since(began) < 5*time.Minute; time.Sleep(5 * time.Second) {
			cut = c.total("stave_server_streams_cut_total", "")
		}

		if cut == 0 {
			t.Error("no server closed the stream, so the test is ineffective")
		}

		for got := 0; got < keys; {
			b, err := w.Next(t.Context())
			if err != nil {
				t.Fatalf("watch failed after %d keys: %v", got, err)
			}
			if b.Bookmark() {
				continue
			}

			for _, change := range b.Event.Changes {
				if kv := change.After.(*catalog.KeyValue); kv.Key != fmt.Sprintf("k%02d", got) {
					t.Fatalf("got key %s, want key number %d", kv.Key, got)
				}
				got++
			}
		}
	})
}
