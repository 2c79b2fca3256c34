package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

const (
	database = "kv"
	table    = database + ".items"
	// routeHeader carries the route of a forwarded request.
	routeHeader = "Bucket"
	// leaseTTL is how long the buckets of a crashed process are unavailable.
	leaseTTL = 2 * time.Second
)

// shard serves the buckets that this process leads, and routes requests to their leaders.
type shard struct {
	tablet *tablet.Server
	router *client.Router
	dir    string
}

func startShard(ctx context.Context, c *client.Client, opts options) (*shard, error) {
	ts, err := tablet.Start(ctx, c, tablet.Config{
		ID:    catalog.ServerID(opts.id),
		Addr:  opts.addr,
		Store: tablet.SharedStore{},
		TTL:   leaseTTL,
	})
	if err != nil {
		return nil, err
	}

	router, err := openTable(ctx, c)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open table %s: %w", table, err), ts.Close())
	}
	return &shard{tablet: ts, router: router, dir: opts.dir}, nil
}

// openTable creates the table unless it exists, and returns its router.
func openTable(ctx context.Context, c *client.Client) (*client.Router, error) {
	if err := c.CreateDatabase(ctx, database); err != nil {
		return nil, err
	}

	err := c.CreateTable(ctx, table, client.TableSpec{
		Columns:           []catalog.NewColumn{{Name: "day", Type: "STRING"}, {Name: "key", Type: "STRING"}},
		PrimaryKey:        []string{"day", "key"},
		PartitionKeys:     []string{"day"},
		Buckets:           4,
		ReplicationFactor: 3,
	})
	if err != nil {
		return nil, err
	}
	return c.OpenRouter(ctx, table)
}

// close transfers the buckets to other processes, and stops routing.
func (s *shard) close() error {
	return errors.Join(s.tablet.Close(), s.router.Close())
}

// forward sends a request to the process that leads the key's bucket. If the day's partition does
// not exist, only a PUT creates it.
func (s *shard) forward(w http.ResponseWriter, r *http.Request) {
	value, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	row := []routing.Value{routing.String(r.PathValue("day")), routing.String(r.PathValue("key"))}
	opts := []client.RouteOption{client.Idempotent()}
	if r.Method == http.MethodPut {
		opts = append(opts, client.CreatePartition())
	}

	var res response
	err = s.router.Do(r.Context(), row, func(ctx context.Context, route routing.Route) (err error) {
		res, err = sendToLeader(ctx, route, r, value)
		return err
	}, opts...)

	switch {
	case errors.Is(err, catalog.ErrPartitionNotExists):
		http.NotFound(w, r)
	case err != nil:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	default:
		w.WriteHeader(res.status)
		if _, err := w.Write(res.body); err != nil {
			log.Print("write response: ", err)
		}
	}
}

// response is what a bucket's leader returned.
type response struct {
	status int
	body   []byte
}

// sendToLeader makes one attempt to forward a request. If the receiver rejects the route, the error
// tells the router how to retry.
func sendToLeader(ctx context.Context, route routing.Route, original *http.Request, value []byte) (response, error) {
	url := "http://" + route.Addr() + "/bucket" + original.URL.EscapedPath()
	req, err := http.NewRequestWithContext(ctx, original.Method, url, bytes.NewReader(value))
	if err != nil {
		return response{}, err
	}
	req.Header.Set(routeHeader, route.Request().String())

	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return response{}, err
	}
	defer res.Body.Close()

	body, err := io.ReadAll(res.Body)
	if err != nil {
		return response{}, err
	}
	if res.StatusCode == http.StatusMisdirectedRequest {
		return response{}, routing.ParseError(string(body))
	}
	return response{status: res.StatusCode, body: body}, nil
}

// serve executes a request if this process leads the requested bucket.
func (s *shard) serve(w http.ResponseWriter, r *http.Request) {
	// Read the body before the leadership check, because reading can be slow.
	value, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}

	req, err := routing.ParseRequest(r.Header.Get(routeHeader))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	check := s.tablet.CheckRead
	if r.Method == http.MethodPut {
		check = s.tablet.CheckEpoch
	}
	if _, err := check(req); err != nil {
		http.Error(w, routing.FormatError(err), http.StatusMisdirectedRequest)
		return
	}

	// The key is in hexadecimal, so it cannot escape from the directory.
	name := fmt.Sprintf("%d-%d-%x", req.Bucket.Partition, req.Bucket.Bucket, r.PathValue("key"))
	path := filepath.Join(s.dir, name)
	if r.Method != http.MethodPut {
		http.ServeFile(w, r, path)
		return
	}
	if err := replaceFile(path, value); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}

// replaceFile writes a file atomically, but does not sync it.
func replaceFile(path string, value []byte) error {
	temp := path + "." + rand.Text()
	if err := os.WriteFile(temp, value, 0o600); err != nil {
		return err
	}
	return os.Rename(temp, path)
}
