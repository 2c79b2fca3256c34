package overload

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testzk"
)

// ledger records the versions that the acknowledged writes to one key or znode created. It is safe for
// concurrent use.
type ledger struct {
	mu       sync.Mutex
	versions []uint64
}

func (l *ledger) add(version uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.versions = append(l.versions, version)
}

// check returns an error if a write was lost, so that its version is missing or was created again.
func (l *ledger) check(final uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	slices.Sort(l.versions)
	for i, version := range l.versions {
		if version > final {
			return fmt.Errorf("version %d was acknowledged, but the final version is %d", version, final)
		}
		if i > 0 && version == l.versions[i-1] {
			return fmt.Errorf("version %d was acknowledged twice", version)
		}
	}
	return nil
}

// checkWrites checks that a node has every acknowledged write.
func (r *run) checkWrites(n *node) {
	t := r.t
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	conn := r.operator.dial(n)
	defer conn.Close()
	var key *pb.GetResponse
	testkit.AwaitNoError(t, "a read from "+n.id, func() (err error) {
		key, err = pb.NewKVClient(conn).Get(ctx, &pb.GetRequest{Key: "app"})
		return err
	})
	if err := r.keyWrites.check(key.GetKeyValue().GetVersion()); err != nil {
		t.Errorf("%s lost a put: %v", n.id, err)
	}

	// The linearizable read above has brought the node up to date.
	session := testkit.Must(host(251).connect(ctx, n, testzk.Session{}))(t)
	response := testkit.Must(session.Do(testzk.Exists("/app", false)))(t)
	if err := r.znodeWrites.check(versionOf(response)); err != nil {
		t.Errorf("%s lost a znode write: %v", n.id, err)
	}
}

// versionOf returns the version in a response that consists of a znode's metadata.
func versionOf(response testzk.Frame) uint64 {
	var stat testzk.Stat
	testzk.Decode(response.Body, &stat)
	return uint64(stat.Version)
}
