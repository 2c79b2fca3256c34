package client_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
)

// sendFunc sends a row to the tablet server that leads its bucket. The server checks the
// request with its routing.Guard.
type sendFunc func(ctx context.Context, leader routing.Leader, r routing.Request) error

// putRow stores a row at the leader of its bucket. After a temporary failure, the request is sent
// again with the same bucket. After a refusal of the route, the row is routed again, because its
// partition has another bucket count than the route assumed.
func putRow(ctx context.Context, router *client.Router, row []routing.Value, send sendFunc) (route routing.Route, err error) {
	for range 5 {
		route, err = router.Route(ctx, row, client.CreatePartition())
		for attempt := 1; err == nil; attempt++ {
			if leader, ok := route.Leader(); ok {
				err = send(ctx, leader, route.Request())
			} else {
				err = catalog.ErrLeaderNotAvailable
			}
			if err == nil {
				return route, nil
			}
			route, err = router.Retry(ctx, route, attempt, err)
		}
		if !errors.Is(err, catalog.ErrStaleMetadata) && !errors.Is(err, catalog.ErrPartitionNotExists) {
			break
		}
	}
	return routing.Route{}, err
}

// Send a row to the tablet server that leads its bucket. The partition is created if it does
// not exist.
func ExampleClient_OpenRouter() {
	ctx := context.Background()
	c, err := client.New([]string{"127.0.0.1:7401"})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	router, err := c.OpenRouter(ctx, "shop.orders")
	if err != nil {
		log.Fatal(err)
	}
	defer router.Close()
	row := []routing.Value{routing.Int(1), routing.String("2026-11-30")} // one value per column
	route, err := putRow(ctx, router, row, func(_ context.Context, leader routing.Leader, r routing.Request) error {
		fmt.Println("send", r.Bucket, "and the count", r.Count, "to", leader.Listeners)
		return nil // catalog.ErrNetwork if the server does not answer, else the code of its answer
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(route.Name(), route.Bucket, "of", route.Count)
}
