package zookeeper_test

import (
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	staveclient "github.com/stavedb/stave/client"
	zk "github.com/stavedb/stave/internal/testing/testzk"
)

func TestWatches_OneShot(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		w := c.connect("n1")
		z := c.connect("n1")
		w.want(zk.NoNode, zk.Exists("/a", true))
		w.want(zk.NoNode, zk.GetData("/b", true)) // only an exists request can watch a missing znode
		w.must(zk.GetChildren("/", true))
		z.must(create("/a"), create("/b"), set("/a", "x"))
		w.wantEvents(event(zk.Created, "/a"), event(zk.ChildrenChanged, "/"))

		w.must(zk.GetData("/a", true), zk.GetChildren("/a", true))
		z.must(zk.SetACL("/a", zk.Any, zk.Open), zk.Multi(set("/a", "y"), create("/a")))
		w.wantEvents()
		z.must(set("/a", "y"), create("/a/child"), zk.Delete("/a/child", zk.Any))
		w.wantEvents(event(zk.DataChanged, "/a"), event(zk.ChildrenChanged, "/a"))

		w.must(zk.GetData("/a", true), zk.GetChildren("/a", true), zk.GetChildren("/b", true))
		z.must(zk.Delete("/a", zk.Any), zk.Delete("/b", zk.Any))
		w.wantEvents(event(zk.Deleted, "/a"), event(zk.Deleted, "/b"))
	})
}

func TestWatches_PersistentAndRecursive(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		flat := c.connect("n1")
		deep := c.connect("n1")
		z := c.connect("n1")
		equal(c.t, "response to addWatch", flat.want(0, zk.AddWatch("/a", false)).Body, make([]byte, 4))
		deep.must(zk.AddWatch("/a", true), zk.AddWatch("/a/b", true))
		z.must(create("/a"), create("/ab"), create("/a/b"),
			zk.Multi(create("/a/b/c"), zk.Delete("/a/b/c", 0)), set("/a", "x"))
		flat.wantEvents(event(zk.Created, "/a"), event(zk.ChildrenChanged, "/a"), event(zk.DataChanged, "/a"))
		deep.wantEvents(event(zk.Created, "/a"), event(zk.Created, "/a/b"), event(zk.Created, "/a/b/c"),
			event(zk.Deleted, "/a/b/c"), event(zk.DataChanged, "/a"))

		const check, remove, data, anyType = 17, 18, int32(2), int32(3)
		flat.must(zk.GetData("/a", true), zk.Raw(check, "/a", data), zk.Raw(remove, "/a", data))
		flat.want(zk.NoWatcher, zk.Raw(check, "/a", data))
		deep.must(zk.Raw(remove, "/a", anyType))
		deep.want(zk.NoWatcher, zk.Raw(remove, "/a", anyType))
		z.must(set("/a", "y"))
		flat.wantEvents(event(zk.DataChanged, "/a"))
		deep.wantEvents()
	})
}

func TestWatches_RestoredOnAnotherNode(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		w := c.connect("n1")
		z := c.connect("n1")
		w.must(create("/changed"), create("/deleted"), create("/parent"))
		seen := w.want(0, create("/same")).Zxid
		w.Close()
		z.must(set("/changed", "x"), zk.Delete("/deleted", 0), create("/created"), create("/parent/child"))
		w = c.attach(c.dial("n2"), w.Session)
		w.must(zk.SetWatches(seen, zk.Watches{
			Data: []string{"/changed", "/deleted", "/same"}, Exists: []string{"/created", "/later"},
			Children: []string{"/parent", "/same"}, Persistent: []string{"/changed"}, Recursive: []string{"/parent"},
		}))

		w.wantEvents(event(zk.DataChanged, "/changed"), event(zk.Deleted, "/deleted"), event(zk.Created, "/created"),
			event(zk.ChildrenChanged, "/parent"))
		z.must(set("/same", "x"), create("/later"), create("/same/child"), set("/changed", "y"), set("/parent/child", "x"))
		w.wantEvents(event(zk.DataChanged, "/same"), event(zk.Created, "/later"), event(zk.ChildrenChanged, "/same"),
			event(zk.DataChanged, "/changed"), event(zk.DataChanged, "/parent/child"))
	})
}

// One client writes a znode while another client repeatedly reads it and sets a watch. If the data
// differs between two responses, exactly one event must have arrived between them.
func TestWatches_EventPrecedesChange(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		const writes = 500
		w := c.connect("n1")
		z := c.connect("n1")
		z.must(create("/a"))
		var writer sync.WaitGroup
		defer writer.Wait()

		writer.Go(func() {
			for i := range writes {
				_, _ = z.Do(set("/a", strconv.Itoa(i)))
			}
		})

		var before, stat zk.Stat
		for reads := 0; stat.Version < writes; before, reads = stat, reads+1 {
			w.want(0, zk.GetData("/a", true), new([]byte), &stat)
			if want := min(int(stat.Version-before.Version), 1); reads > 0 && len(w.Events) != want {
				c.t.Fatalf("received %d events between versions %d and %d, want %d", len(w.Events),
					before.Version, stat.Version, want)
			}
			w.Events = nil
			if reads%50 == 0 {
				time.Sleep(time.Millisecond) // let virtual time advance
			}
		}
	})
}

// A cache such as Curator's reads a znode when its event arrives. If the event of a client's own write could follow
// the response, the client's next write could overtake that read, however fast the cache is.
func TestWatches_RecursiveEventPrecedesResponse(t *testing.T) {
	inCluster(t, 3, func(c *cluster) {
		const znodes = 100
		var clients sync.WaitGroup
		defer clients.Wait()

		for _, node := range []string{"n1", "n2", "n3"} {
			root := "/" + node
			z := c.connect(node)
			z.must(create(root), zk.AddWatch(root, true))

			clients.Go(func() {
				for i := range znodes {
					if _, err := z.Do(create(root + "/" + strconv.Itoa(i))); err != nil {
						c.t.Errorf("%s: create: %v", node, err)
						return
					}
					if want := i + 1; len(z.Events) != want {
						c.t.Errorf("%s: received %d events before response %d, want %[3]d", node, len(z.Events), want)
						return
					}
				}
			})
		}
	})
}

// Watches in Stave's native API do not expose znodes or session passwords.
func TestWatches_APIOmitsZnodes(t *testing.T) {
	inCluster(t, 1, func(c *cluster) {
		api := c.Client()
		w, err := api.Watch(c.t.Context(), staveclient.WatchOptions{})
		if err != nil {
			c.t.Fatal(err)
		}
		defer w.Close()

		c.connect("n1").must(create("/a"))
		if _, err := api.Do(c.t.Context(), catalog.PutKV{Key: "k"}); err != nil {
			c.t.Fatal(err)
		}

		for {
			b, err := w.Next(c.t.Context())
			if err != nil {
				c.t.Fatal(err)
			}
			if b.Event != nil {
				equal(c.t, "first event", b.Event.Kind, catalog.PutKV{}.Kind())
				return
			}
		}
	})
}
