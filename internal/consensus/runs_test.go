package consensus

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/consensus/raftnet"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// An older copy of a directory is detected no matter how many times the copy was started without
// reaching a member. The up-to-date directory is accepted after any number of such starts.
func TestReplica_OlderCopyCannotCatchUp(t *testing.T) {
	testkit.Slow(t)
	for _, starts := range []int{0, 1, 20} {
		t.Run(fmt.Sprint(starts, " failed starts"), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, nil)
				l := c.leader()
				id := c.followers(l)[0]
				dir := c.dir + "/" + id
				restart := func() {
					busy, err := c.net.Host(id).Listen(id + ":7001")
					if err != nil {
						t.Fatal(err)
					}

					for range starts {
						if New(c.config(id, id)).Open(t.Context()) == nil {
							t.Fatal("Open succeeded although the port was in use")
						}
					}

					_ = busy.Close()
					c.partition([]string{id}, []string{"n1", "n2", "n3"})
					for range starts {
						c.start(id, id)()
						c.stop(id)
					}

					c.start(id, id)()
					c.net.HealAll()
				}

				c.stop(id)
				copyOf(t, dir, dir+".old")
				c.start(id, id)()
				c.write(l, "a", 3)
				c.awaitConvergence()

				// A member that has not seen this start would accept the copy, and then reject the original.
				later := c.replicas[id].self()
				for other, r := range c.replicas {
					if other != id {
						c.until(other+" sees the start", func() bool { return r.addrs.peerHistory(later.Directory).Runs[0] == later.Run })
					}
				}

				c.stop(id)
				copyOf(t, dir, dir+".current")

				copyOf(t, dir+".old", dir)
				restart()
				c.until("the copy stops", func() bool { return errors.Is(c.replicas[id].Err(), ErrForgotten) })
				if got := c.journals[id].list(); len(got) > 0 {
					t.Errorf("the copy received %v, want nothing", got)
				}

				c.stop(id)

				copyOf(t, dir+".current", dir)
				restart()
				time.Sleep(2 * time.Second)
				c.write(l, "b", 3)
				c.awaitConvergence()
			})
		})
	}
}

func TestReplica_CorruptAddressBookRejectsNoDirectory(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		c.write(l, "a", 1)
		c.awaitConvergence()
		id := c.followers(l)[0]
		token := l.self().Run.Token
		c.stop(id)
		path := filepath.Join(c.dir, id, addressBookFile)
		data, err := os.ReadFile(path)
		corrupted := strings.ReplaceAll(string(data), fmt.Sprint(token), fmt.Sprint(token^1))
		err = errors.Join(err, os.WriteFile(path, []byte(corrupted), 0o600))
		if err != nil || corrupted == string(data) {
			t.Fatalf("corrupting the address book %s failed: %v", data, err)
		}

		c.start(id, id)()
		time.Sleep(2 * time.Second)
		c.write(l, "b", 1)
		c.awaitConvergence()
		if !reportsDirectory(c.replicas[id]) {
			t.Error("the loss of the address book is not reported")
		}
	})
}

func reportsDirectory(r *Replica) bool {
	return slices.ContainsFunc(r.Conditions(), func(c Condition) bool { return c.Code == "DATA_DIRECTORY" })
}

func TestReplica_ReportsUnwritableRecords(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := newCluster(t, 1, nil).leader()
		time.Sleep(2 * time.Second)

		for file, write := range map[string]func() error{
			identityFile: func() error { return r.RequireBuild(99) },
			addressBookFile: func() error {
				r.addrs.learn(raftnet.Peer{Directory: "d", Addr: "n9:1"})
				return r.addrs.save(nil)
			},
		} {
			obstacle := filepath.Join(r.cfg.Dir, file+platform.TempMarker)
			testkit.NoError(t, os.MkdirAll(filepath.Join(obstacle, "child"), 0o700))
			err := write()
			if !reportsDirectory(r) {
				t.Errorf("writing %s returned %v, which is not reported", file, err)
			}

			testkit.NoError(t, os.RemoveAll(obstacle))
			err = write()
			if reportsDirectory(r) {
				t.Errorf("writing %s returned %v, but a failure is still reported", file, err)
			}
		}
	})
}

// A follower that has seen the original directory's latest start rejects the older copy, even if
// the leader has not seen that start.
func TestReplica_FollowerDetectsOlderCopy(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, nil)
		l := c.leader()
		followers := c.followers(l)
		id, observer := followers[0], followers[1]
		dir := c.dir + "/" + id
		c.write(l, "a", 1)
		c.awaitConvergence()
		c.stop(id)
		copyOf(t, dir, dir+".old")
		c.partition([]string{id}, []string{l.cfg.ID})
		c.start(id, id)()
		later := c.replicas[id].self()
		c.until("the observer sees the start", func() bool {
			return c.replicas[observer].addrs.peerHistory(later.Directory).Runs[0] == later.Run
		})

		c.stop(id)

		copyOf(t, dir+".old", dir)
		c.partition([]string{id}, []string{observer}) // or else it may reject the copy before Open returns
		c.start(id, id)()
		l.addrs.recordPeer(c.replicas[id].self()) // the copy reaches the leader before the observer's report does
		c.net.HealAll()
		c.until("the copy stops", func() bool { return errors.Is(c.replicas[id].Err(), ErrForgotten) })
	})
}

// lossyNetwork never completes one of its dials, like a name that resolves to a dead address once.
type lossyNetwork struct {
	raftnet.Network
	countdown *atomic.Int64
}

func (n lossyNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	remaining := n.countdown.Add(-1)
	if remaining == 0 {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return n.Network.Dial(ctx, addr)
}

// A follower can detect a rollback, whichever of the leader's connections to it hangs.
func TestReplica_FollowerKnowsStoredIndexes(t *testing.T) {
	for lost := range int64(3) {
		t.Run(fmt.Sprint("dial ", lost), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				countdowns := map[string]*atomic.Int64{"n1": {}, "n2": {}, "n3": {}}
				c := newCluster(t, 3, func(cfg *Config) { cfg.Network = lossyNetwork{cfg.Network, countdowns[cfg.ID]} })
				l := c.leader()
				observer := c.replicas[c.followers(l)[0]]
				time.Sleep(2 * time.Second)

				countdowns[l.cfg.ID].Store(lost + 1)
				c.net.Reset(l.cfg.ID, observer.cfg.ID)
				time.Sleep(100 * time.Millisecond)
				c.write(l, "a", 1)
				c.awaitConvergence()
				time.Sleep(3 * maintainInterval)

				for _, r := range c.replicas {
					got := observer.addrs.peerHistory(r.DirectoryID()).Stored
					if r != observer && got != r.lastIndex() {
						t.Errorf("the stored index of %s is %d, want %d", r.cfg.ID, got, r.lastIndex())
					}
				}
			})
		})
	}
}
