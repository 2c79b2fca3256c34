// Package features measures what each feature costs through the CLI, HTTP, the Go client and the embedded client, at a
// usual size and at ten times that. The node runs in this process, so a cost includes its part. It reports CPU time,
// which other load on the machine hardly affects.
package features

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
)

// scales are the sizes, as multiples of the usual one.
var scales = [...]int{1, 10}

// cost is what one use of a feature takes.
type cost struct {
	// cpu includes the CLI's process, and allocated does not.
	cpu       time.Duration
	allocated uint64
	// peak is the resident memory of the CLI.
	peak int64
}

// row has the costs of a feature through one interface.
type row struct {
	dataset, feature, via string
	costs                 [len(scales)]cost
}

// Run implements "bench features". It exits the process if it cannot parse a flag.
func Run(ctx context.Context, args []string) error {
	f := flag.NewFlagSet("bench features", flag.ExitOnError)
	binary := f.String("stave", "bin/stave", "path of the stave binary, which is only used as the CLI")
	pattern := f.String("run", "", "only measure the datasets whose names match this regular expression")
	if err := f.Parse(args); err != nil {
		return err
	}
	selected, err := regexp.Compile(*pattern)
	if err != nil {
		return err
	}
	cli, err := filepath.Abs(*binary)
	if err != nil {
		return err
	}

	out := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(out, "DATASET\tFEATURE\tVIA\tCPU MS\t×10\tGROWTH\tALLOCATED MB\t×10\tCLI MB\t×10")
	for _, d := range datasets {
		if !selected.MatchString(d.name) {
			continue
		}
		rows, err := d.measure(ctx, cli)
		if err != nil {
			return errors.Join(out.Flush(), fmt.Errorf("%s: %w", d.name, err))
		}
		for _, r := range rows {
			usual, large := r.costs[0], r.costs[1]
			fmt.Fprintf(out, "%s\t%s\t%s\t%.1f\t%.1f\t%.1f\t%.1f\t%.1f\t%d\t%d\n", r.dataset, r.feature, r.via,
				usual.cpu.Seconds()*1e3, large.cpu.Seconds()*1e3, large.cpu.Seconds()/usual.cpu.Seconds(),
				float64(usual.allocated)/1e6, float64(large.allocated)/1e6, usual.peak/1e6, large.peak/1e6)
		}
	}
	return out.Flush()
}

// measure returns a row for each feature and interface.
func (d dataset) measure(ctx context.Context, cli string) (rows []row, err error) {
	for column, scale := range scales {
		at := 0
		record := func(feature, via string, c cost) {
			if column == 0 {
				rows = append(rows, row{dataset: fmt.Sprint(d.usual, " ", d.name), feature: feature, via: via})
			}
			rows[at].costs[column] = c
			at++
		}
		if err := d.measureAt(ctx, cli, scale*d.usual, record); err != nil {
			return nil, err
		}
	}
	return rows, nil
}

func (d dataset) measureAt(ctx context.Context, cli string, size int, record func(string, string, cost)) (err error) {
	dir, err := os.MkdirTemp("", "features")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	n := &node{cli: cli, dir: dir, size: size}
	defer func() { err = errors.Join(err, n.close()) }()
	if err := n.reset(ctx); err != nil {
		return err
	}
	if err := d.fill(ctx, n); err != nil {
		return err
	}

	for _, f := range d.features {
		for _, way := range n.waysTo(ctx, f) {
			if f.prepare != nil {
				if err := f.prepare(ctx, n); err != nil {
					return fmt.Errorf("prepare %s: %w", f.name, err)
				}
			}
			c, err := n.measure(way.use)
			if err != nil {
				return fmt.Errorf("%s via %s: %w", f.name, way.name, err)
			}
			record(f.name, way.name, c)
		}
	}
	return nil
}

// node is a one-node cluster in this process.
type node struct {
	cli, dir string
	size     int
	server   *stave.Server
	remote   *client.Client
	cliPeak  int64
}

// reset replaces the cluster with an empty one that has three tablet servers.
func (n *node) reset(ctx context.Context) (err error) {
	if err := n.close(); err != nil {
		return err
	}

	cfg := stave.Config{ID: "n1"}
	cfg.Dir, err = os.MkdirTemp(n.dir, "node")
	if err != nil {
		return err
	}
	if err := stave.ApproveCreation(cfg.Dir); err != nil {
		return err
	}
	for _, listener := range []*net.Listener{&cfg.APIListener, &cfg.HTTPListener} {
		*listener, err = net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return err
		}
	}
	n.server, err = stave.Start(ctx, cfg)
	if err != nil {
		return err
	}
	n.remote, err = client.New([]string{n.server.APIAddr()}, client.WithTimeout(time.Minute))
	if err != nil {
		return err
	}

	setup := []catalog.Command{catalog.SetLimits{Limits: catalog.Limits{Bytes: catalog.MaxLimits().Bytes}}}
	for id := range catalog.ServerID(3) {
		setup = append(setup, syscmd.RegisterServer{
			ID: id, DirectoryID: fmt.Sprint("d", id), Listeners: []string{fmt.Sprintf("ts%d:9123", id)},
			TTL: catalog.Millis((10 * time.Minute).Milliseconds()), Storage: catalog.StorageShared,
		})
	}
	return n.do(ctx, setup...)
}

func (n *node) close() (err error) {
	if n.remote != nil {
		err = n.remote.Close()
	}
	if n.server != nil {
		err = errors.Join(err, n.server.Close())
	}
	return err
}

func (n *node) do(ctx context.Context, commands ...catalog.Command) error {
	for _, cmd := range commands {
		if _, err := n.remote.Do(ctx, cmd); err != nil {
			return err
		}
	}
	return nil
}

// way is the use of a feature through one interface.
type way struct {
	name string
	use  func() error
}

func (n *node) waysTo(ctx context.Context, f feature) (ways []way) {
	if f.cli != "" {
		ways = append(ways, way{"CLI", func() error { return n.run(ctx, f.cli) }})
	}
	if f.isList {
		ways = append(ways, way{"CLI, JSON", func() error { return n.run(ctx, f.cli+" -o json") }})
	}
	if f.http != "" {
		ways = append(ways, way{"HTTP", func() error { return n.request(ctx, f.http) }})
	}
	if f.call != nil {
		ways = append(ways,
			way{"Go", func() error { return f.call(ctx, n.remote) }},
			way{"embedded", func() error { return f.call(ctx, n.server.Client()) }})
	}
	return ways
}

func (n *node) measure(use func() error) (cost, error) {
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	n.cliPeak = 0
	start := cpuTime()

	err := use()
	cpu := cpuTime() - start
	runtime.ReadMemStats(&after)
	return cost{cpu: cpu, allocated: after.TotalAlloc - before.TotalAlloc, peak: n.cliPeak}, err
}

// cpuTime returns the CPU time of this process and of the children that have exited.
func cpuTime() (total time.Duration) {
	for _, who := range []int{syscall.RUSAGE_SELF, syscall.RUSAGE_CHILDREN} {
		var usage syscall.Rusage
		_ = syscall.Getrusage(who, &usage) // the arguments are valid
		total += time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	}
	return total
}

// run runs a command line in the node's directory. It samples the peak memory, because the one that the kernel reports
// at the exit includes that of this process.
func (n *node) run(ctx context.Context, line string) error {
	cmd := exec.CommandContext(ctx, n.cli, strings.Fields(line)...)
	var errs strings.Builder
	cmd.Stderr = &errs
	cmd.Dir = n.dir
	cmd.Env = append(os.Environ(), "STAVE_ENDPOINTS="+n.server.APIAddr())
	if err := cmd.Start(); err != nil {
		return err
	}

	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	for {
		select {
		case err := <-exited:
			if err != nil {
				return fmt.Errorf("%w: %s", err, errs.String())
			}
			return nil
		case <-time.After(10 * time.Millisecond):
			peak, _ := cluster.ProcessMemory(cmd.Process.Pid, "VmHWM") // the process may have exited
			n.cliPeak = max(n.cliPeak, peak)
		}
	}
}

// request sends a request of the form "METHOD PATH [BODY]". A list is streamed as a whole.
func (n *node) request(ctx context.Context, line string) error {
	method, rest, _ := strings.Cut(line, " ")
	path, body, _ := strings.Cut(rest, " ")
	req, err := http.NewRequestWithContext(ctx, method, "http://"+n.server.HTTPAddr()+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Accept", "application/x-ndjson")

	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		text, _ := io.ReadAll(res.Body) // the status is enough
		return fmt.Errorf("%s: %s", res.Status, text)
	}
	_, err = io.Copy(io.Discard, res.Body)
	return err
}
