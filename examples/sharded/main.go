// Command sharded is a key-value server that runs as three processes. Each process embeds a Stave
// node, serves the buckets that it leads, and forwards other requests. Values are stored as files
// in a directory that all three share.
package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

func main() {
	id := flag.Int("id", 0, "index of this process in -peers")
	raft := flag.String("peers", "127.0.0.1:7700,127.0.0.1:7701,127.0.0.1:7702",
		"comma-separated Raft addresses of all processes")
	addr := flag.String("addr", "127.0.0.1:8000", "HTTP address of this process")
	dir := flag.String("dir", "sharded-data", "data directory, shared by all processes")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	peers := map[string]string{}
	for i, a := range strings.Split(*raft, ",") {
		peers[fmt.Sprint(i)] = a
	}

	listener := must(net.Listen("tcp", *addr))
	node := must(stave.Start(ctx, stave.Config{
		ID: fmt.Sprint(*id), Dir: filepath.Join(*dir, fmt.Sprint("node", *id)), Peers: peers,
	}))
	defer node.Close()

	s := must(newShard(ctx, node.Client(), *id, *addr, *dir))
	defer s.Close()

	mux := http.NewServeMux()
	mux.HandleFunc("GET /kv/{day}/{key}", s.forward)
	mux.HandleFunc("PUT /kv/{day}/{key}", s.forward)
	mux.HandleFunc("/bucket/kv/{day}/{key}", s.serve)
	mux.Handle("/stave/", http.StripPrefix("/stave", node.Handler()))
	go (&http.Server{Handler: http.MaxBytesHandler(mux, 1<<20), ReadHeaderTimeout: time.Minute}).Serve(listener)
	select {
	case <-ctx.Done():
	case <-s.Done():
		log.Print(s.Err())
	case <-node.Done():
		log.Print(node.Err())
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

type shard struct {
	*tablet.Server
	router *client.Router
	dir    string
}

func newShard(ctx context.Context, c *client.Client, id int, addr, dir string) (*shard, error) {
	ts, err := tablet.Start(ctx, c, tablet.Config{
		ID: catalog.ServerID(id), Addr: addr, Store: tablet.SharedStore{}, TTL: 2 * time.Second,
	})
	if err != nil {
		return nil, err
	}
	err = errors.Join(c.CreateDatabase(ctx, "kv"), c.CreateTable(ctx, "kv.items", client.TableSpec{
		Columns:    []catalog.NewColumn{{Name: "day", Type: "STRING"}, {Name: "key", Type: "STRING"}},
		PrimaryKey: []string{"day", "key"}, PartitionKeys: []string{"day"}, Buckets: 4, ReplicationFactor: 3,
	}))
	router, routerErr := c.OpenRouter(ctx, "kv.items")
	return &shard{ts, router, dir}, errors.Join(err, routerErr)
}

// forward sends a request to the process that leads the key's bucket. If the day's partition does
// not exist, only a PUT creates it.
func (s *shard) forward(w http.ResponseWriter, r *http.Request) {
	value, err := io.ReadAll(r.Body)
	row := []routing.Value{routing.String(r.PathValue("day")), routing.String(r.PathValue("key"))}
	opts := []client.RouteOption{client.Idempotent()}
	if r.Method == http.MethodPut {
		opts = append(opts, client.CreatePartition())
	}

	status := 0
	body := []byte(nil)
	if err == nil {
		err = s.router.Do(r.Context(), row, func(ctx context.Context, route routing.Route) error {
			req := must(http.NewRequestWithContext(ctx, r.Method, "http://"+route.Addr()+"/bucket"+r.URL.EscapedPath(),
				bytes.NewReader(value)))
			req.Header.Set("Bucket", route.Request().String())
			res, err := http.DefaultClient.Do(req)
			if err != nil {
				return err
			}
			defer res.Body.Close()

			body, err = io.ReadAll(res.Body)
			if err == nil && res.StatusCode == http.StatusMisdirectedRequest {
				return routing.ParseError(string(body))
			}

			status = res.StatusCode
			return err
		}, opts...)
	}
	if errors.Is(err, catalog.ErrPartitionNotExists) {
		http.NotFound(w, r)
	} else if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	} else {
		w.WriteHeader(status)
		w.Write(body)
	}
}

// serve executes a request if this process leads the requested bucket.
func (s *shard) serve(w http.ResponseWriter, r *http.Request) {
	value, readErr := io.ReadAll(r.Body) // read the request body before the leadership check, because reading can be slow
	req, err := routing.ParseRequest(r.Header.Get("Bucket"))
	if err = errors.Join(readErr, err); err == nil {
		err = s.Check(req)
	}

	path := filepath.Join(s.dir, fmt.Sprintf("%d-%d-%x", req.Bucket.Partition, req.Bucket.Bucket, r.PathValue("key")))
	if err != nil {
		http.Error(w, routing.FormatError(err), http.StatusMisdirectedRequest)
	} else if r.Method != http.MethodPut {
		http.ServeFile(w, r, path)
	} else if err := replace(path, value); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}

// replace writes a file atomically.
func replace(path string, value []byte) error {
	tmp := path + "." + rand.Text()
	if err := os.WriteFile(tmp, value, 0o600); err != nil {
		return err
	}
	return os.Rename(tmp, path)
}
