// Command embed shows how to embed a replicated catalog in a Go program. It runs three nodes in one
// process; a real deployment would run one node on each of three machines. It proposes commands,
// reads the state and watches for changes by calling the nodes directly instead of through gRPC.
// See examples/README.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/fsm/watch"
	"github.com/stavedb/stave/raftnode"
)

func main() {
	dir := flag.String("dir", "", "data directory for the nodes (default: a temporary directory that is removed on exit)")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx, *dir, func(format string, args ...any) { fmt.Printf(format+"\n", args...) }); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

// printer prints a formatted line.
type printer func(format string, args ...any)

// run opens the nodes, uses them and closes them.
func run(ctx context.Context, dir string, printf printer) (err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	if dir == "" {
		dir, err = os.MkdirTemp("", "stave-embed-")
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	}

	nodes, err := openNodes(ctx, dir)
	defer func() {
		for _, n := range nodes {
			err = errors.Join(err, n.Close())
		}
	}()

	if err != nil {
		return err
	}
	return use(ctx, nodes, printf)
}

// openNodes opens three nodes that form a new cluster. Open waits for a quorum, so the nodes must
// be opened concurrently.
func openNodes(ctx context.Context, dir string) ([]*raftnode.Node, error) {
	peers := map[string]string{}
	listeners := map[string]net.Listener{}
	for _, id := range []string{"n1", "n2", "n3"} {
		l, err := net.Listen("tcp", "127.0.0.1:0") // pick a free port; a real deployment would use fixed ports
		if err != nil {
			return nil, err
		}
		peers[id] = l.Addr().String()
		listeners[id] = l
	}

	var mu sync.Mutex
	var nodes []*raftnode.Node
	var errs []error
	var wg sync.WaitGroup
	for id, l := range listeners {
		wg.Go(func() {
			n, err := raftnode.Open(ctx, raftnode.Config{
				ID: id, Dir: filepath.Join(dir, id), RaftListener: l, InitialCluster: peers,
			})
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				errs = append(errs, fmt.Errorf("open %s: %w", id, err))
				return
			}
			nodes = append(nodes, n)
		})
	}

	wg.Wait()
	return nodes, errors.Join(errs...)
}

func use(ctx context.Context, nodes []*raftnode.Node, printf printer) error {
	writer, reader := nodes[0], nodes[1] // any node accepts commands and serves reads
	partition := func(name string) catalog.Command {
		return catalog.CreatePartitions{Table: "shop.orders", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: name}}}}
	}
	for _, cmd := range []catalog.Command{
		catalog.CreateDatabase{Name: "shop", IfNotExists: true},
		catalog.CreateTable{
			Table: "shop.orders", Columns: []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "dt", Type: "STRING"}},
			PartitionKeys: []string{"dt"}, Buckets: catalog.Some[int32](4),
		},
		partition("monday"),
		catalog.RescaleTable{Table: "shop.orders", Buckets: 6},
		partition("tuesday"),
	} {
		res, err := writer.Propose(ctx, cmd)
		if err != nil {
			return fmt.Errorf("%s: %w", cmd.Kind(), err)
		}
		printf("%s took effect: %t", cmd.Kind(), res.Changed)
	}

	// A linearizable read sees all of these changes, even on another node. The returned state is an
	// immutable snapshot of the whole catalog.
	st, err := reader.Read(ctx, raftnode.Linearizable)
	if err != nil {
		return err
	}

	table, ok := st.Table("shop.orders")
	if !ok {
		return errors.New("table shop.orders does not exist")
	}

	for _, name := range []string{"monday", "tuesday"} {
		p, ok := st.Partition(table.ID, name)
		if !ok {
			return fmt.Errorf("partition %s does not exist", name)
		}
		count, err := catalog.EffectiveCount(table, p)
		if err != nil {
			return err
		}
		printf("%s has %d buckets", name, count)
	}

	// A rejected command changes nothing and returns a *catalog.Error with a code.
	_, err = writer.Propose(ctx, catalog.RescaleTable{
		Table: "shop.orders", Buckets: 8, ExpectedEpoch: catalog.Some(table.Epoch + 1),
	})
	if !errors.Is(err, catalog.ErrVersionConflict) {
		return fmt.Errorf("rescale with the wrong epoch: want a version conflict, got %w", err)
	}

	printf("rejected: %v", catalog.ErrVersionConflict)

	return follow(ctx, reader, st.Revision(), writer, printf)
}

// follow watches for changes after a revision, and shows that the watch continues across a leader
// change.
func follow(ctx context.Context, n *raftnode.Node, from catalog.Revision, writer *raftnode.Node, printf printer) error {
	sub, err := n.Watch(watch.Options{From: from})
	if err != nil {
		return err
	}
	defer sub.Close()

	// The watch misses no events, whether or not the transfer succeeds.
	_ = writer.TransferLeadership(ctx, "")
	if _, err := writer.Propose(ctx, catalog.DropPartitions{
		Table: "shop.orders", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "monday"}}},
	}); err != nil {
		return err
	}

	for {
		b, err := sub.Next(ctx)
		if err != nil {
			return err
		}
		if b.Event == nil {
			continue
		}

		var gone []string
		for _, c := range b.Event.Changes {
			if p, ok := c.Before.(*catalog.Partition); ok && c.After == nil {
				gone = append(gone, p.Name)
			}
		}

		if len(gone) > 0 {
			printf("watched: %s of %s", b.Event.Kind, strings.Join(gone, ", "))
			return nil
		}
	}
}
