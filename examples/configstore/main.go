// Command configstore is a replicated configuration store with TLS, an election and a watched cache.
//
//	configstore ID DATA-DIR CERTS-DIR N1-ADDRESS N2-ADDRESS N3-ADDRESS
package main

import (
	"context"
	"log"
	"os"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/certs"
)

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

func main() {
	ctx := context.Background()
	id := os.Args[1]
	srv := must(stave.Start(ctx, stave.Config{
		ID: id, Dir: os.Args[2], TLS: must(certs.Open(certs.InDir(os.Args[3]))),
		Peers: map[string]string{"n1": os.Args[4], "n2": os.Args[5], "n3": os.Args[6]},
	}))

	c := must(srv.Client(), srv.Ready(ctx))
	cache := must(c.OpenCache(ctx, "config/"))
	go func() {
		for range cache.Changes(ctx) {
			for _, kv := range must(cache.List()) {
				log.Printf("%s = %s", kv.Key, kv.Value)
			}
		}
	}()

	for session := must(c.OpenSession(ctx, 10*time.Second)); ; { // the program exits if the session expires
		term := must(c.Election("publisher").Campaign(ctx, session, []byte(id)))
		guard := []catalog.Compare{term.IfHeld()}
		put := []catalog.Op{{Key: "config/publisher", Value: []byte(id)}}
		if _, err := c.Do(term.Context(), catalog.Txn{Compares: guard, Ops: put}); err == nil {
			<-term.Context().Done() // canceled before the session can expire
		}
		log.Print("no longer the publisher: ", term.Resign(ctx))
	}
}
