package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/cmd/internal/chaos/report"
	"github.com/stavedb/stave/cmd/internal/chaos/script"
	"github.com/stavedb/stave/cmd/internal/chaos/torture"
)

// The first argument of a child process that probes for namespaces, and of a worker.
const (
	probeArg  = "__probe"
	workerArg = "__worker"
)

// Files in the temporary directory of a job. The parent writes the job, and the worker writes the
// summary.
const (
	jobFile     = "job.json"
	summaryFile = "summary.json"
)

// job is one run, which a worker process performs.
type job struct {
	report.Run
	Net      string
	Seed     uint64
	Binaries map[string]string
	Upgrade  string
	Program  *cluster.Program
	MaxStall time.Duration
	// ReportDir is the directory of the run's report.
	ReportDir string
	// File is the path of the script. If it is empty, the job injects random faults.
	File   string
	Random randomOptions
}

type randomOptions struct {
	Duration, MaxOutage time.Duration
	Nodes, Tablets      int
	Nemeses             []string
	Heavy, NoSync       bool
}

func (o randomOptions) clusterConfig() cluster.Config {
	// With these settings and a heavy load, a node that is down for more than a second needs a
	// snapshot to catch up. The archive must keep the entire log and therefore must never receive a
	// snapshot, so it must not lag by more than a second.
	return cluster.Config{
		Nodes: o.Nodes, Spares: 1, SnapshotThreshold: 500, SnapshotInterval: 300 * time.Millisecond,
		Tablets: o.Tablets, NoSync: o.NoSync,
	}
}

// tls reports whether the job uses TLS by default. For any seed, half of the scripts do.
// Incrementing the seed selects the other half.
func (j *job) tls() bool {
	h := fnv.New32a()
	_, _ = h.Write([]byte(j.Name))
	return (uint64(h.Sum32())+j.Seed)%2 == 0
}

// work is the main function of a worker. It writes progress lines to standard output. The parent
// interrupts it by closing its standard input, which also happens if the parent is killed.
func work(dir string) error {
	var j job
	if err := readJSON(filepath.Join(dir, jobFile), &j); err != nil {
		return err
	}

	ctx, interrupt := context.WithCancel(context.Background())
	defer interrupt()

	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin) // an error also means that the parent is gone
		if j.Net == cluster.Sim {            // a bubble cannot receive a cancellation from outside
			exit(errors.New("interrupted"))
		}
		interrupt()
	}()

	finish := func(r *history.Result) error {
		summary, err := report.Write(j.ReportDir, j.Run, r)
		if err != nil {
			return err
		}
		return writeJSON(filepath.Join(dir, summaryFile), summary)
	}
	if j.Net != cluster.Sim {
		result := j.perform(ctx, dir)
		return finish(result)
	}

	// Only package testing can create a synctest bubble. Its Main function runs a test in any binary,
	// takes its flags from os.Args, and does not return. The timeout prints all stacks if the
	// simulation hangs.
	os.Args = []string{os.Args[0], fmt.Sprint("-test.timeout=", 10*time.Minute+5*j.Random.Duration)}
	testing.Main(nil, []testing.InternalTest{{Name: "Simulation", F: func(t *testing.T) {
		var r *history.Result
		synctest.Test(t, func(t *testing.T) { r = j.perform(t.Context(), dir) })
		exit(finish(r))
	}}}, nil, nil)
	return nil
}

func progress(format string, args ...any) { fmt.Printf(format+"\n", args...) }

// failure returns the result of a run that failed outside of its checkers.
func failure(err error) *history.Result {
	r := &history.Report{}
	r.Add("harness", "", err.Error())
	return &history.Result{Report: r}
}

func (j *job) open(cfg cluster.Config) (*cluster.Cluster, error) {
	cfg.Command = Self
	cfg.Binaries = j.Binaries
	cfg.UpgradeBinary = j.Upgrade
	cfg.Program = j.Program
	switch j.Net {
	case cluster.Sim:
		return cluster.NewSim(cfg), nil
	case cluster.Netns:
		return cluster.NewNetns(cfg)
	}
	return cluster.NewProc(cfg)
}

func (j *job) perform(ctx context.Context, dir string) *history.Result {
	if j.File == "" {
		return j.performRandom(ctx, dir)
	}

	s, err := script.Parse(j.File)
	if err != nil {
		return failure(err)
	}

	log, err := os.Create(filepath.Join(dir, "script.log"))
	if err != nil {
		return failure(err)
	}
	defer func() { _ = log.Close() }()

	runner := script.Runner{
		Kind: j.Net, Open: j.open, Dir: dir, Seed: j.Seed, TLS: j.tls(), Progress: progress, Log: log,
		Program: j.Program, MaxStall: j.MaxStall,
	}
	r := runner.Run(ctx, s)
	if r.Logs != nil {
		r.Logs["script"] = log.Name()
	}
	return r
}

func (j *job) performRandom(ctx context.Context, dir string) *history.Result {
	o := j.Random
	clusterConfig := o.clusterConfig()
	clusterConfig.Dir = dir
	clusterConfig.TLS = j.tls()
	cfg := torture.Config{
		Duration: o.Duration, Seed: j.Seed, Callers: torture.Few(), Pause: 50 * time.Millisecond,
		Every: 3 * time.Second, Nemeses: o.Nemeses, MaxOutage: o.MaxOutage, MaxStall: j.MaxStall, Log: progress,
	}

	switch {
	case o.Heavy:
		cfg.Callers = torture.Many()
		cfg.Pause = time.Millisecond
		cfg.Every = 2 * time.Second
	case j.Net == cluster.Sim:
		cfg.Pause = 100 * time.Millisecond
		clusterConfig.SnapshotThreshold = 50
		clusterConfig.SnapshotInterval = time.Second
	}

	if o.Tablets > 0 {
		cfg.Callers = map[string]int{history.Appends: 2 * history.RowBuckets}
	}
	switch {
	case j.Program != nil:
		clusterConfig.Spares = 0
		cfg.Callers = map[string]int{"kv": 2, "watch": 1, "locks": 2}
		cfg.Every = 12 * time.Second // a fault must outlast a lease
		if len(cfg.Nemeses) == 0 {
			cfg.Nemeses = slices.DeleteFunc(slices.Clone(cluster.Nemeses), func(name string) bool {
				return cluster.CheckNemesis(name, o.Nodes) != nil
			})
		}
	case len(o.Nemeses) > 0:
		cfg.Every = 6 * time.Second
	case j.Net == cluster.Proxy && cluster.CanLosePower() == nil:
		clusterConfig.OwnDisks = 1 << 10
	}

	c, err := j.open(clusterConfig)
	if err != nil {
		return failure(err)
	}
	return torture.Run(ctx, c, cfg)
}

// setup describes the cluster of the job.
func (j *job) setup() string {
	text := fmt.Sprintf("%s backend, seed %d", j.Net, j.Seed)
	if j.Program != nil {
		text += ", the program " + j.Program.Command[0]
	}

	nodes := map[string][]string{}
	for _, id := range slices.Sorted(maps.Keys(j.Binaries)) {
		nodes[j.Binaries[id]] = append(nodes[j.Binaries[id]], id)
	}
	for _, binary := range slices.Sorted(maps.Keys(nodes)) {
		text += fmt.Sprintf(", %s on %s", binary, strings.Join(nodes[binary], " "))
	}
	return text
}

func readJSON(file string, v any) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, v)
}

func writeJSON(file string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return os.WriteFile(file, text, 0o644)
}
