package unhealthy_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// The client cannot repeat an upload itself, but it must not send the caller's next one to the same node.
func TestRestore_RetryUsesAnotherNode(t *testing.T) {
	run(t, "slow follower", func(t *testing.T, c *cluster) {
		sick := c.Followers()[0]
		c.Network.CutBoth("app", c.Leader())
		admin := c.clientAt(sick).Admin()
		var snapshot bytes.Buffer
		testkit.Must(admin.Backup(t.Context(), &snapshot))(t)

		c.slowDisk(sick, 3*time.Second)
		c.keepWriting(c.Leader(), 1)
		time.Sleep(guarantee)

		restore := func() error {
			_, err := admin.Restore(c.timeout(guarantee), bytes.NewReader(snapshot.Bytes()), client.RestoreOptions{})
			return err
		}
		if err := restore(); err == nil {
			t.Fatal("the first restore did not go to the unhealthy node")
		}
		if err := restore(); err != nil {
			t.Errorf("the second restore: %v", err)
		}
	})
}
