// Package buckets measures what many buckets cost a tablet server. It runs three nodes and three server processes
// with package replog, files, HTTP and the default settings.
package buckets

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
)

const (
	servers         = 3
	bucketsPerTable = 100
	lagBytes        = 1 << 20
	writers         = 4
	timeLimit       = 10 * time.Minute
)

type options struct {
	stave, dir       string
	buckets, lagging int
	idle             time.Duration
	// These are set in a server process.
	endpoints string
	id        int
}

// Run implements "bench buckets". It exits the process if it cannot parse a flag.
func Run(ctx context.Context, args []string) (err error) {
	var o options
	f := flag.NewFlagSet("bench buckets", flag.ExitOnError)
	f.StringVar(&o.stave, "stave", "bin/stave", "path of the stave binary")
	f.StringVar(&o.dir, "dir", os.TempDir(), "directory for all data")
	f.IntVar(&o.buckets, "buckets", 10_000, "number of buckets, a multiple of 100")
	f.IntVar(&o.lagging, "lagging", 1_000, "number of buckets in which a server misses 1 MiB")
	f.DurationVar(&o.idle, "idle", 20*time.Second, "how long to measure the idle servers")
	f.StringVar(&o.endpoints, "endpoints", "", "run one tablet server for this cluster, instead of the benchmark")
	f.IntVar(&o.id, "id", 0, "ID of that server")
	if err := f.Parse(args); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, timeLimit)
	defer cancel()

	if o.endpoints != "" {
		return serve(ctx, o)
	}
	if o.buckets%bucketsPerTable != 0 || o.lagging < 1 || o.lagging > o.buckets {
		return errors.New("-buckets must be a multiple of 100, and -lagging between 1 and that number")
	}

	o.stave, err = filepath.Abs(o.stave)
	if err != nil {
		return err
	}
	o.dir, err = os.MkdirTemp(o.dir, "buckets-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(o.dir)) }()

	c, err := cluster.Start(ctx, cluster.Stave, cluster.Programs{Stave: o.stave}, o.dir, cluster.Three)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	o.endpoints = strings.Join(c.Endpoints(), ",")
	b := &benchmark{options: o}
	defer b.killServers()
	return b.measure(ctx)
}

type benchmark struct {
	options
	processes [servers]*exec.Cmd
	addrs     [servers]string
	requests  []routing.Request
}

func (b *benchmark) measure(ctx context.Context) error {
	for id := range servers {
		if err := b.startServer(ctx, id); err != nil {
			return err
		}
	}

	fmt.Println("phase     seconds  peak goroutines  peak MiB       fetches/s (all servers)")
	create := func() error { return b.createTables(ctx) }
	if err := b.runPhase(ctx, "create", create); err != nil {
		return err
	}
	rest := func() error { return platform.Sleep(ctx, b.idle) }
	for _, name := range []string{"settle", "idle"} {
		if err := b.runPhase(ctx, name, rest); err != nil {
			return err
		}
	}

	const late = servers - 1
	if err := b.processes[late].Process.Signal(os.Interrupt); err != nil {
		return err
	}
	if err := b.processes[late].Wait(); err != nil {
		return err
	}
	if err := b.writeRows(ctx); err != nil {
		return err
	}
	return b.runPhase(ctx, "catch up", func() error { return b.startServer(ctx, late) })
}

// runPhase prints the usage from the start of a step until all buckets are in sync.
func (b *benchmark) runPhase(ctx context.Context, name string, step func() error) error {
	var before [servers]usage
	for id := range servers {
		before[id], _ = b.readUsage(ctx, id) // a stopped server starts from zero
	}
	start := time.Now()
	if err := step(); err != nil {
		return err
	}

	var goroutines, mib [servers]uint64
	for platform.Sleep(ctx, 500*time.Millisecond) == nil {
		inSync := 0
		var fetches int64
		for id := range servers {
			u, err := b.readUsage(ctx, id)
			if err != nil {
				return err
			}
			goroutines[id] = max(goroutines[id], u.PeakGoroutines)
			mib[id] = max(mib[id], u.PeakBytes>>20)
			fetches += u.Fetches - before[id].Fetches
			inSync += u.Leaders - u.UnderReplicated
		}

		if inSync == b.buckets {
			seconds := time.Since(start).Seconds()
			fmt.Printf("%-9s %7.1f  %3d    %3d  %.1f\n", name, seconds, goroutines, mib, float64(fetches)/seconds)
			return nil
		}
	}
	return ctx.Err()
}

func (b *benchmark) readUsage(ctx context.Context, id int) (u usage, err error) {
	data, err := post(ctx, b.addrs[id]+"/usage", nil)
	if err != nil {
		return u, err
	}
	err = json.Unmarshal(data, &u)
	return u, err
}

func (b *benchmark) startServer(ctx context.Context, id int) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}

	dir := filepath.Join(b.dir, fmt.Sprint("server", id))
	cmd := exec.CommandContext(ctx, self, "buckets", "-endpoints", b.endpoints, "-id", fmt.Sprint(id), "-dir", dir)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}

	b.processes[id] = cmd
	_, err = fmt.Fscanln(out, &b.addrs[id])
	return err
}

func (b *benchmark) killServers() {
	for _, cmd := range b.processes {
		if cmd != nil {
			_ = cmd.Process.Kill() // it may have exited
			_ = cmd.Wait()
		}
	}
}

func (b *benchmark) createTables(ctx context.Context) (err error) {
	c, err := client.New(strings.Split(b.endpoints, ","))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	if _, err := c.Do(ctx, catalog.CreateDatabase{Name: "db"}); err != nil {
		return err
	}
	for i := range b.buckets / bucketsPerTable {
		name := fmt.Sprint("db.t", i)
		_, err := c.Do(ctx, catalog.CreateTable{
			Table: name, Columns: []catalog.NewColumn{{Name: "k", Type: "INT"}},
			Buckets: catalog.Some[int32](bucketsPerTable), ReplicationFactor: servers,
		})
		if err != nil {
			return err
		}
		t, _, err := c.Table(ctx, name)
		if err != nil {
			return err
		}

		for bucket := range int32(bucketsPerTable) {
			id := routing.TableBucket{Table: t.ID, Partition: routing.NoPartition, Bucket: bucket}
			b.requests = append(b.requests, routing.Request{Bucket: id, Count: bucketsPerTable})
		}
	}
	return nil
}

// writeRows writes the lag, on whichever server leads each bucket.
func (b *benchmark) writeRows(ctx context.Context) error {
	var group errgroup.Group
	group.SetLimit(writers)
	for _, req := range b.requests[:b.lagging] {
		group.Go(func() error {
			for attempt := 0; ; attempt++ {
				_, err := post(ctx, b.addrs[attempt%servers]+"/append", []byte(req.String()))
				if err == nil || platform.Sleep(ctx, time.Millisecond) != nil {
					return err
				}
			}
		})
	}
	return group.Wait()
}
