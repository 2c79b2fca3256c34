package cluster

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// Other nodes compact a log of this size regardless of the number of commands.
func TestArchive_RetainsLargeLog(t *testing.T) {
	testkit.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := NewSim(Config{Nodes: 1, Dir: t.TempDir()})
		defer c.Finish() // the test checks the first call

		if err := c.Open(t.Context()); err != nil {
			t.Fatal(err)
		}

		client, err := c.Client(c.Nodes())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()

		for range (160 << 20) / catalog.MaxValueBytes {
			if _, err := client.Put(t.Context(), "key", make([]byte, catalog.MaxValueBytes)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
		}

		if err := errors.Join(client.Close(), c.Finish()); err != nil {
			t.Fatal(err)
		}

		log, err := ReadLog(c.LogDir(ArchiveHost))
		if err != nil {
			t.Fatal(err)
		}
		if log[0].Index != 1 {
			t.Errorf("the log starts at entry %d, want 1", log[0].Index)
		}
	})
}
