package client_test

import (
	"context"
	"io"
	"log"
	"net/http"
	"strings"

	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/routing/sink"
)

// This example writes a row over HTTP to the tablet server that leads its bucket. The server passes
// the header to routing.ParseRequest, checks the request, and formats any error with
// routing.FormatError.
func ExampleRouter_Do() {
	ctx := context.Background()
	c, err := client.New([]string{"127.0.0.1:7401"})
	if err != nil {
		log.Print(err)
		return
	}
	defer c.Close()

	router, err := c.OpenRouter(ctx, "shop.orders")
	if err != nil {
		log.Print(err)
		return
	}
	defer router.Close()

	put := func(ctx context.Context, r routing.Route) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodPut, "http://"+r.Addr()+"/orders/1",
			strings.NewReader("value"))
		if err != nil {
			return err
		}

		req.Header.Set("Stave-Route", r.Request().String())
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		defer res.Body.Close()

		body, err := io.ReadAll(res.Body)
		if err == nil && res.StatusCode != http.StatusOK {
			err = routing.ParseError(string(body))
		}
		return err
	}

	row := []routing.Value{routing.Int(1), routing.String("2026-11-30")} // one value per column
	if err := router.Do(ctx, row, put, client.CreatePartition(), client.Idempotent()); err != nil {
		log.Print(err)
	}
}

// This example assigns a row to one of eight parallel writers, so that each bucket has one writer.
func ExampleRouter_parallelWriters() {
	ctx := context.Background()
	c, err := client.New([]string{"127.0.0.1:7401"})
	if err != nil {
		log.Print(err)
		return
	}
	defer c.Close()

	router, err := c.OpenRouter(ctx, "shop.orders")
	if err != nil {
		log.Print(err)
		return
	}
	defer router.Close()

	channels, err := sink.NewChannels(ctx, router, 8)
	if err != nil {
		log.Print(err)
		return
	}

	row := []routing.Value{routing.Int(1), routing.String("2026-11-30")}
	channel, req, err := channels.Channel(ctx, row) // pass both row and req to that writer
	if err != nil {
		log.Print(err)
		return
	}
	log.Printf("writer %d sends %s", channel, req)
}
