// Command host runs a Stave node and a memberlist in one process. It prints only warnings and errors.
package main

import (
	"context"
	"io"
	"log"
	"log/slog"
	"os"

	"github.com/hashicorp/memberlist"

	"github.com/stavedb/stave"
)

func main() {
	gossip := memberlist.DefaultLocalConfig()
	gossip.BindAddr = "127.0.0.1"
	gossip.BindPort = 0
	gossip.LogOutput = io.Discard
	members, err := memberlist.Create(gossip)
	if err != nil {
		log.Fatal(err)
	}
	defer members.Shutdown()

	ctx := context.Background()
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	srv, err := stave.Start(ctx, stave.Config{Dir: "data", Logger: logger})
	if err != nil {
		log.Fatal(err)
	}
	defer srv.Close()

	if _, err := srv.Client().Put(ctx, "member", []byte(members.LocalNode().Name)); err != nil {
		log.Fatal(err)
	}
}
