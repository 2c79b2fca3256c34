// Command embed is a Go program with its own replicated catalog: three nodes in one process. A real
// program would run one node on each of three machines. The example proposes commands, reads the
// state and watches changes without a server. See examples/README.md.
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
	"github.com/stavedb/stave/raftnode"
	"github.com/stavedb/stave/watch"
)

func main() {
	dir := flag.String("dir", "", "directory for the nodes' data; default: a temporary one, deleted at the end")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := run(ctx, *dir, func(format string, args ...any) { fmt.Printf(format+"\n", args...) }); err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

// sayer prints a line.
type sayer func(format string, args ...any)

// run opens the nodes, uses them and closes them.
func run(ctx context.Context, dir string, say sayer) (err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if dir == "" {
		if dir, err = os.MkdirTemp("", "stave-embed-"); err != nil {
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
	return use(ctx, nodes, say)
}

// openNodes opens three nodes that form a new cluster. A node is only ready with a majority, so
// they are opened at the same time.
func openNodes(ctx context.Context, dir string) ([]*raftnode.Node, error) {
	peers, listeners := map[string]string{}, map[string]net.Listener{}
	for _, id := range []string{"n1", "n2", "n3"} {
		l, err := net.Listen("tcp", "127.0.0.1:0") // a free port; real nodes have fixed ports
		if err != nil {
			return nil, err
		}
		peers[id], listeners[id] = l.Addr().String(), l
	}
	var mu sync.Mutex
	var nodes []*raftnode.Node
	var errs []error
	var wg sync.WaitGroup
	for id, l := range listeners {
		wg.Go(func() {
			n, err := raftnode.Open(ctx, raftnode.Config{ID: id, Dir: filepath.Join(dir, id), RaftListener: l, InitialCluster: peers})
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

func use(ctx context.Context, nodes []*raftnode.Node, say sayer) error {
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
		say("%s took effect: %t", cmd.Kind(), res.Changed)
	}

	// A linearizable read sees all these changes, also on another node. The returned state is a
	// snapshot of the whole catalog and never changes.
	st, err := reader.Read(ctx, raftnode.Linearizable)
	if err != nil {
		return err
	}
	table, ok := st.Table("shop.orders")
	if !ok {
		return errors.New("shop.orders is not there")
	}
	for _, name := range []string{"monday", "tuesday"} {
		p, ok := st.Partition(table.ID, name)
		if !ok {
			return fmt.Errorf("partition %s is not there", name)
		}
		count, err := catalog.EffectiveCount(table, p)
		if err != nil {
			return err
		}
		say("%s has %d buckets", name, count)
	}

	// A refusal is an *catalog.Error with a code, and changes nothing.
	_, err = writer.Propose(ctx, catalog.RescaleTable{Table: "shop.orders", Buckets: 8, ExpectedEpoch: catalog.Some(table.Epoch + 1)})
	if !errors.Is(err, catalog.ErrVersionConflict) {
		return fmt.Errorf("a rescale from another epoch: %w", err)
	}
	say("refused: %v", catalog.ErrVersionConflict)

	return follow(ctx, reader, st.Revision(), writer, say)
}

// follow prints the changes after a revision. The leader changes meanwhile.
func follow(ctx context.Context, n *raftnode.Node, from catalog.Revision, writer *raftnode.Node, say sayer) error {
	sub, err := n.Watch(watch.Options{From: from})
	if err != nil {
		return err
	}
	defer sub.Close()
	// The transfer may succeed or not: the watch misses no event.
	_ = writer.TransferLeadership(ctx, "")
	if _, err := writer.Propose(ctx, catalog.DropPartitions{Table: "shop.orders", Specs: []catalog.PartitionSpec{{{Key: "dt", Value: "monday"}}}}); err != nil {
		return err
	}
	for {
		b, err := sub.Next(ctx)
		if err != nil {
			return err
		}
		if b.Event == nil || b.Event.Kind != (catalog.DropPartitions{}).Kind() {
			continue
		}
		var gone []string
		for _, c := range b.Event.Changes {
			if p, ok := c.Before.(*catalog.Partition); ok && c.After == nil {
				gone = append(gone, p.Name)
			}
		}
		say("watched: %s of %s", b.Event.Kind, strings.Join(gone, ", "))
		return nil
	}
}
