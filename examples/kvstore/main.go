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
// Read the files in this order: server.go starts and stops the parts, service.go serves requests, peers.go calls
// other processes, store.go, bucket.go, rows.go and file.go keep the data, and reshard.go lets it be resharded.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
)

func main() {
	cfg, err := parseFlags(os.Args[1:])
	if err != nil {
		fmt.Fprintf(os.Stderr, "kvstore: %v; see -help\n", err)
		os.Exit(2)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process at once, for example if its disk hangs
	if err := run(ctx, cfg); err != nil {
		fmt.Fprintln(os.Stderr, "kvstore:", err)
		os.Exit(1)
	}
}

func parseFlags(args []string) (config, error) {
	cfg := config{
		logger: slog.New(slog.NewTextHandler(os.Stderr, nil)),
		listen: func(addr string) (net.Listener, error) { return net.Listen("tcp", addr) },
		dial: func(ctx context.Context, addr string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		},
	}

	f := flag.NewFlagSet("kvstore", flag.ExitOnError)
	serverID := f.Int("id", -1, "`number` of this machine: its tablet server has this ID, and its node nNUMBER (required)")
	dir := f.String("dir", "", "data `directory`; the node uses its subdirectory node, and the rows tablet (required)")
	certsDir := f.String("certs-dir", "", "`directory` with the node's certificate (required)")
	f.StringVar(&cfg.addr, "addr", "", "HTTPS `address` for clients and other machines (required)")
	f.StringVar(&cfg.node.RaftAddr, "raft-addr", "", "Raft `address` (default: the node's entry in -peers)")
	f.StringVar(&cfg.node.APIAddr, "api-addr", "", "`address` for the stave CLI and other nodes (required)")
	f.StringVar(&cfg.node.HTTPAddr, "http-addr", "", "`address` of the node's console and probes")
	peers := f.String("peers", "", "initial nodes, as comma-separated `ID=HOST:PORT`")
	join := f.String("join", "", "comma-separated API `addresses` of a running cluster, instead of -peers; "+
		"an operator then runs 'stave cluster add'")
	operator := f.String("operator", "admin", "`name` in the certificate of a new cluster's operator")
	f.BoolVar(&cfg.node.AwaitRestore, "await-restore", false, "create a cluster that replaces a lost one")
	f.StringVar(&cfg.adoptFrom, "adopt-from", "", "`ID` of the lost Raft group that last used this machine's rows")
	f.DurationVar(&cfg.ttl, "ttl", 5*time.Second, "how long the buckets of a failed machine wait for another leader")
	retained := f.Int("retained-records", 1000, "`number` of records that stay in the log of a bucket when it is trimmed")
	f.Uint64Var(&cfg.node.SnapshotThreshold, "snapshot-threshold", 0, "`commands` between the node's snapshots")
	f.DurationVar(&cfg.node.SnapshotInterval, "snapshot-interval", 0, "how often the node checks that threshold")
	if err := f.Parse(args); err != nil {
		return config{}, err
	}

	switch {
	case f.NArg() > 0:
		return config{}, fmt.Errorf("unexpected argument %q", f.Arg(0))
	case *serverID < 0 || *serverID > math.MaxInt32:
		return config{}, fmt.Errorf("-id is required, and must be 0 to %d", math.MaxInt32)
	case *dir == "" || *certsDir == "" || cfg.addr == "" || cfg.node.APIAddr == "":
		return config{}, errors.New("-dir, -certs-dir, -addr and -api-addr are required")
	case *retained < 1:
		return config{}, fmt.Errorf("-retained-records is %d, want at least 1", *retained)
	case (*peers == "") == (*join == ""):
		return config{}, errors.New("set either -peers or -join")
	}

	cfg.serverID = catalog.ServerID(*serverID)
	cfg.retainedRecords = catalog.LogOffset(*retained)
	cfg.tabletDir = filepath.Join(*dir, "tablet")
	cfg.node.ID = fmt.Sprint("n", *serverID)
	cfg.node.Dir = filepath.Join(*dir, "node")
	cfg.node.InitialOperators = []string{*operator}

	var err error
	if *join != "" {
		cfg.node.Join = strings.Split(*join, ",")
	} else {
		cfg.node.Peers, err = parsePeers(*peers)
		if err != nil {
			return config{}, err
		}
	}

	cfg.node.TLS, err = certs.Open(certs.InDir(*certsDir))
	return cfg, err
}

func parsePeers(text string) (map[string]string, error) {
	peers := map[string]string{}
	for peer := range strings.SplitSeq(text, ",") {
		id, addr, ok := strings.Cut(peer, "=")
		if !ok {
			return nil, fmt.Errorf("-peers has %q, want ID=HOST:PORT", peer)
		}
		peers[id] = addr
	}
	return peers, nil
}
