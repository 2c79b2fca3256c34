package tablet_test

import (
	"context"
	"log"

	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// A server that keeps its data in a shared database does not need to implement Store.
func ExampleStart() {
	c, err := client.New([]string{"127.0.0.1:7401"})
	if err != nil {
		log.Print(err)
		return
	}
	defer c.Close()

	ts, err := tablet.Start(context.Background(), c, tablet.Config{
		ID: 1, Addr: "10.0.0.1:9000", Store: tablet.SharedStore{},
	})
	if err != nil {
		log.Print(err)
		return
	}
	defer ts.Close()

	serve(func(req routing.Request) error {
		epoch, err := ts.CheckEpoch(req)
		if err != nil {
			return err
		}
		log.Printf("write to %s, unless it has seen an epoch above %d", req.Bucket, epoch)
		return nil
	})
}

// serve is a placeholder for the application's RPC server.
func serve(func(routing.Request) error) {}
