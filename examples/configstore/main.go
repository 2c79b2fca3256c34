// Command configstore is a replicated configuration store with TLS, an election and a watched cache.
//
//	configstore -id n1 -dir data/n1 -certs-dir certs/n1 -peers n1=10.0.0.1:7601,n2=10.0.0.2:7601,n3=10.0.0.3:7601
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
)

const (
	configPrefix = "config/"
	publisherKey = configPrefix + "publisher"
	// sessionTTL is how long a publisher that has crashed keeps its role.
	sessionTTL = 10 * time.Second
	// retryDelay is the pause between a lost term and the next campaign.
	retryDelay = time.Second
)

func main() {
	opts, err := parseFlags(os.Args[1:])
	if err != nil {
		fmt.Fprintf(os.Stderr, "configstore: %v; see -help\n", err)
		os.Exit(2)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err = run(ctx, opts)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "configstore:", err)
		os.Exit(1)
	}
}

type options struct {
	id       string
	dir      string
	certsDir string
	peers    map[string]string // Raft addresses by node ID
}

func parseFlags(args []string) (options, error) {
	var opts options
	flags := flag.NewFlagSet("configstore", flag.ExitOnError)
	flags.StringVar(&opts.id, "id", "", "ID of this node in -peers")
	flags.StringVar(&opts.dir, "dir", "", "data directory of this node")
	flags.StringVar(&opts.certsDir, "certs-dir", "", "directory with this node's certificate, from 'stave cert node'")
	peers := flags.String("peers", "", "Raft addresses of all nodes, as comma-separated ID=HOST:PORT")
	if err := flags.Parse(args); err != nil {
		return options{}, err
	}
	if flags.NArg() > 0 {
		return options{}, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if opts.id == "" || opts.dir == "" || opts.certsDir == "" || *peers == "" {
		return options{}, errors.New("-id, -dir, -certs-dir and -peers are required")
	}

	opts.peers = map[string]string{}
	for peer := range strings.SplitSeq(*peers, ",") {
		id, addr, ok := strings.Cut(peer, "=")
		if !ok {
			return options{}, fmt.Errorf("-peers contains %q, want ID=HOST:PORT", peer)
		}
		if _, duplicate := opts.peers[id]; duplicate {
			return options{}, fmt.Errorf("-peers lists %q twice", id)
		}
		opts.peers[id] = addr
	}
	if opts.peers[opts.id] == "" {
		return options{}, fmt.Errorf("-peers has no address for -id %q", opts.id)
	}
	return opts, nil
}

// run runs a node until ctx is done or something fails permanently.
func run(ctx context.Context, opts options) (err error) {
	credentials, err := certs.Open(certs.InDir(opts.certsDir))
	if err != nil {
		return err
	}

	node, err := stave.Start(ctx, stave.Config{ID: opts.id, Dir: opts.dir, Peers: opts.peers, TLS: credentials})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, node.Close()) }()

	err = serve(ctx, node, opts.id)
	if errors.Is(err, context.Cause(ctx)) || errors.Is(err, context.Canceled) {
		return nil // stopped by a signal
	}
	return err
}

// serve follows the configuration and takes part in the election. It returns why it stopped.
func serve(ctx context.Context, node *stave.Server, id string) error {
	log.Print("waiting for a quorum")
	if err := node.Ready(ctx); err != nil {
		return fmt.Errorf("wait for a quorum: %w", err)
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	var tasks sync.WaitGroup
	tasks.Go(func() { campaign(ctx, node.Client(), id) })
	tasks.Go(func() {
		err := printChanges(ctx, node.Client())
		cancel(err)
	})

	select {
	case <-ctx.Done():
	case <-node.Done():
		cancel(fmt.Errorf("node stopped: %w", node.Err()))
	}
	tasks.Wait()
	return context.Cause(ctx)
}

// printChanges prints the configuration at the start and after each change, until ctx is done.
func printChanges(ctx context.Context, c *client.Client) (err error) {
	cache, err := c.OpenCache(ctx, configPrefix)
	if err != nil {
		return fmt.Errorf("open cache: %w", err)
	}
	defer func() { err = errors.Join(err, cache.Close()) }()

	for _, err := range cache.Changes(ctx) {
		if err != nil {
			return fmt.Errorf("watch configuration: %w", err)
		}

		entries, err := cache.List()
		if err != nil {
			return fmt.Errorf("list configuration: %w", err)
		}
		for _, entry := range entries {
			log.Printf("%s = %s", entry.Key, entry.Value)
		}
	}
	return nil
}

// campaign competes for the publisher's role until ctx is done. Errors are not fatal, because a
// network partition is enough to expire a session.
func campaign(ctx context.Context, c *client.Client, id string) {
	for {
		err := serveTerm(ctx, c, id)
		if ctx.Err() != nil {
			return
		}
		log.Print("not the publisher: ", err)

		select {
		case <-time.After(retryDelay):
		case <-ctx.Done():
			return
		}
	}
}

// serveTerm waits to be elected, publishes id, and holds the role for as long as it can. It returns
// why it stopped.
func serveTerm(ctx context.Context, c *client.Client, id string) (err error) {
	session, err := c.OpenSession(ctx, sessionTTL)
	if err != nil {
		return fmt.Errorf("open session: %w", err)
	}
	// Closing the session resigns, so the successor does not wait for the TTL.
	defer func() { err = errors.Join(err, session.Close()) }()

	term, err := c.Election("publisher").Campaign(ctx, session, []byte(id))
	if err != nil {
		return fmt.Errorf("campaign: %w", err)
	}

	// The comparison rejects the write if this process was paused and has been replaced.
	_, err = c.Do(ctx, catalog.Txn{
		Compares: []catalog.Compare{term.IfHeld()},
		Ops:      []catalog.Op{{Key: publisherKey, Value: []byte(id)}},
	})
	if err != nil {
		return fmt.Errorf("write %s: %w", publisherKey, err)
	}

	select {
	case <-term.Context().Done(): // canceled before the session can expire
		return context.Cause(term.Context())
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
