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
	"sync"
	"syscall"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/machine"
	"github.com/stavedb/stave/staveflag"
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
	flags := staveflag.Define(flag.CommandLine)
	flag.Func("dir", "short for -data-dir", func(dir string) error { return flag.Set("data-dir", dir) })
	flag.Func(
		"peers",
		"short for -initial-cluster",
		func(peers string) error { return flag.Set("initial-cluster", peers) },
	)
	flag.Parse()
	if flag.NArg() > 0 {
		log.Fatalf("unexpected argument %q; see -help", flag.Arg(0))
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := flags.Run(ctx, staveflag.Process{Environ: os.Environ()}, run)
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

// run runs a node until ctx is done or something fails permanently.
func run(ctx context.Context, cfg machine.Config) error {
	node, err := stave.Start(ctx, cfg.Node)
	if err != nil {
		return err
	}

	err = serve(ctx, node, node.ID())
	if ctx.Err() != nil {
		err = nil // stopped by a signal
	}
	return errors.Join(err, node.Close())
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
