// Command kvstore is a replicated key-value server. Each process embeds a Stave node, stores some buckets of a
// partitioned table on its own disk, and forwards the requests for other buckets to their leaders.
//
//	PUT /rows/PARTITION/KEY    stores the body, and returns when all in-sync replicas have synced it
//	POST /rows                 stores [{"partition": P, "key": K, "value": BASE64}], and returns each row's error, or ""
//	GET /rows/PARTITION/KEY    returns the value
//	DELETE /rows/PARTITION/KEY removes the row, if it exists
//	GET /can-stop              succeeds if the nodes and the buckets can do without this process now
//	GET /metrics               returns the metrics of the node and of the tablet server
//
// All callers need a certificate from the cluster's CA and, except for the metrics, the reader or writer role in the
// database kv. docs/guides/tutorial.md runs it step by step.
//
// Read the files in this order: server.go starts the machine, service.go serves requests, store.go, bucket.go, rows.go
// and file.go keep the data, and reshard.go lets it be resharded.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/machine"
	"github.com/stavedb/stave/s3backup"
	"github.com/stavedb/stave/staveflag"
)

func main() {
	signal.Ignore(syscall.SIGHUP) // log rotation sends it
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once, for example if its disk hangs

	err := runWithFlags(ctx, os.Args[1:])
	if _, isUsage := errors.AsType[*staveflag.UsageError](err); isUsage {
		fmt.Fprintf(os.Stderr, "kvstore: %v; see -help\n", err)
		os.Exit(2)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "kvstore:", err)
		os.Exit(1)
	}
}

func runWithFlags(ctx context.Context, args []string) error {
	set := flag.NewFlagSet("kvstore", flag.ExitOnError)
	flags := staveflag.Define(set)
	flags.DefineTablet()
	retained := set.Int("retained-records", 1000, "`number` of records that stay in a bucket's log when it is trimmed")
	set.String("dir", "", "short for -data-dir `DIR`/node -tablet-dir DIR/tablet")
	set.String("addr", "", "short for -tablet-addr")
	set.String("peers", "", "short for -initial-cluster")
	set.String("operator", "admin", "short for -initial-operator")
	set.String("ttl", "5s", "short for -tablet-ttl")
	set.Lookup("id").Usage += "; the number N is short for -id nN -server-id N"
	_ = set.Parse(args) // it exits after an error

	if err := flags.Fill(os.LookupEnv); err != nil {
		return err
	}
	switch err := expandShortFlags(set); {
	case err != nil:
		return &staveflag.UsageError{Message: err.Error()}
	case set.NArg() > 0:
		return &staveflag.UsageError{Message: fmt.Sprintf("unexpected argument %q", set.Arg(0))}
	case *retained < 1:
		return &staveflag.UsageError{Message: fmt.Sprintf("-retained-records is %d, want at least 1", *retained)}
	}

	process := staveflag.Process{
		Environ: os.Environ(),
		OpenS3:  func(url string) (stave.BackupStore, error) { return s3backup.Open(url) },
	}
	return flags.Run(ctx, process, func(ctx context.Context, cfg machine.Config) error {
		return run(ctx, cfg, catalog.LogOffset(*retained))
	})
}

// expandShortFlags gives the flags of package staveflag their values, unless they have their own.
func expandShortFlags(set *flag.FlagSet) error {
	valueOf := func(name string) string { return set.Lookup(name).Value.String() }
	values := map[string]string{
		"tablet-addr": valueOf("addr"), "initial-cluster": valueOf("peers"),
		"initial-operator": valueOf("operator"), "tablet-ttl": valueOf("ttl"),
	}
	if dir := valueOf("dir"); dir != "" {
		values["data-dir"] = filepath.Join(dir, "node")
		values["tablet-dir"] = filepath.Join(dir, "tablet")
	}
	if number, err := strconv.Atoi(valueOf("id")); err == nil {
		values["server-id"] = strconv.Itoa(number)
		_ = set.Set("id", fmt.Sprint("n", number)) // it accepts any string
	}

	set.Visit(func(f *flag.Flag) { delete(values, f.Name) })
	for name, value := range values {
		if value == "" {
			continue
		}
		if err := set.Set(name, value); err != nil {
			return fmt.Errorf("invalid -%s %q: %w", name, value, err)
		}
	}
	return nil
}
