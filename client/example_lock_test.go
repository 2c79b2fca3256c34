package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

// This example does work that only one process may do, and writes the result only if it still holds
// the lock.
func ExampleSession_Lock() {
	ctx := context.Background()
	c, err := client.New([]string{"127.0.0.1:7401"})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	s, err := c.OpenSession(ctx, 15*time.Second)
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close()

	lock, err := s.Lock(ctx, "jobs/nightly")
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Unlock(ctx)

	_, err = c.Do(lock.Context(), catalog.Txn{
		Compares: []catalog.Compare{lock.IfHeld()},
		Ops:      []catalog.Op{{Key: "last-backup", Value: []byte("2026-11-30")}},
	})
	if errors.Is(err, catalog.ErrVersionConflict) || errors.Is(err, client.ErrLockLost) {
		fmt.Println("the lock was lost")
	}
}

// This example campaigns in an election and observes the current leader.
func ExampleElection() {
	ctx := context.Background()
	c, err := client.New([]string{"127.0.0.1:7401"})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	writer := c.Election("shop/writer")
	go func() {
		for leader, err := range writer.Observe(ctx) {
			if err != nil {
				log.Print(err)
				return
			}
			fmt.Printf("%s leads, with token %d\n", leader.Value, leader.Token)
		}
	}()

	s, err := c.OpenSession(ctx, 15*time.Second)
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close()

	term, err := writer.Campaign(ctx, s, []byte("10.0.0.7:9123"))
	if err != nil {
		log.Fatal(err)
	}
	defer term.Resign(ctx)
	<-term.Context().Done() // lead under this context, and send term.Token() with each write
}
