package raftnode_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/raftnode"
)

// This example runs one node of a three-node cluster inside a Go application.
func ExampleOpen() {
	ctx := context.Background()
	credentials, err := certs.Open(certs.InDir("certs")) // created by 'stave cert node n1 10.0.0.1'
	if err != nil {
		log.Fatal(err)
	}

	node, err := raftnode.Open(ctx, raftnode.Config{
		ID: "n1", Dir: "/var/lib/orders/stave", TLS: credentials, Logger: slog.Default(),
		RaftAddr:       "10.0.0.1:7601",
		InitialCluster: map[string]string{"n1": "10.0.0.1:7601", "n2": "10.0.0.2:7601", "n3": "10.0.0.3:7601"},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	res, err := node.Propose(ctx, catalog.CreateDatabase{Name: "shop", IfNotExists: true})
	if err != nil {
		log.Fatal(err)
	}

	fmt.Println("at revision", res.Revision)
	<-node.Done()
	log.Print(node.Err())
}

// This example restores the cluster from a snapshot file. Only the leader can restore; other nodes
// return an error that identifies the leader.
func ExampleNode_Restore() {
	var node *raftnode.Node // returned by raftnode.Open
	f, err := os.Open("stave.snapshot")
	if err != nil {
		log.Fatal(err)
	}
	defer f.Close()

	outcome, err := node.Restore(context.Background(), f)
	var other *catalog.NotLeaderError
	switch {
	case errors.As(err, &other) && other.Leader == "":
		log.Fatal("no leader yet; retry later")
	case errors.As(err, &other):
		log.Fatal("call Restore on ", other.Leader)
	case err != nil:
		log.Fatal(err)
	}
	fmt.Println("restored as", outcome.Incarnation)
}
