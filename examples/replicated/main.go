// Command replicated is a log service whose processes each have their own disk. POST /log/KEY
// appends the body to the bucket of that key, and GET /log/KEY lists the rows of that bucket.
package main

import (
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

func main() {
	id := flag.Int("id", 0, "tablet server ID")
	dir := flag.String("dir", "", "data directory of this process")
	addr := flag.String("addr", "127.0.0.1:8100", "HTTP address of this process")
	nodes := flag.String("endpoints", cmp.Or(os.Getenv("STAVE_ENDPOINTS"), "127.0.0.1:7401"), "Stave nodes")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()

	listener := must(net.Listen("tcp", *addr))
	c := must(client.New(strings.Split(*nodes, ",")))
	defer c.Close()

	ts := must(tablet.Start(ctx, c, tablet.Config{ID: catalog.ServerID(*id), Addr: *addr, Dir: *dir, Logs: files(*dir)}))
	defer ts.Close()

	go http.Serve(listener, http.MaxBytesHandler(handler(ts, must(c.OpenRouter(ctx, "logs.events"))), 8<<20))
	select {
	case <-ctx.Done():
	case <-ts.Done():
		log.Fatal(ts.Err())
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

func handler(ts *tablet.Server, router *client.Router) http.Handler {
	mux := http.NewServeMux()
	handle := func(path string, f func(r *http.Request, body []byte) ([]byte, error)) {
		mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
			body, err := io.ReadAll(r.Body)
			if err == nil {
				body, err = f(r, body)
			}
			if err != nil {
				http.Error(w, routing.FormatError(err), http.StatusServiceUnavailable)
				return
			}
			w.Write(body)
		})
	}

	handle("/log/{key}", func(r *http.Request, row []byte) (out []byte, err error) { // on any server
		key := []routing.Value{routing.String(r.PathValue("key"))}
		err = router.Do(r.Context(), key, func(ctx context.Context, route routing.Route) (err error) {
			out, err = call(ctx, r.Method, route.Addr()+"/bucket/"+route.Request().String(), row)
			return err
		})
		return out, err
	})

	handle("/bucket/{request...}", func(r *http.Request, row []byte) (out []byte, err error) { // on the leader
		req, err := routing.ParseRequest(r.PathValue("request"))
		if err == nil && r.Method == http.MethodPost {
			offset, err := ts.Append(r.Context(), req, row)
			return fmt.Appendf(nil, "bucket %d, offset %d\n", req.Bucket.Bucket, offset), err
		} else if err == nil {
			_, err = ts.Read(r.Context(), req, 0, func(offset catalog.LogOffset, row []byte) bool {
				out = fmt.Appendf(out, "%d %s\n", offset, row)
				return true
			})
		}
		return out, err
	})

	handle("POST /fetch", func(r *http.Request, body []byte) ([]byte, error) { return ts.ServeFetch(r.Context(), body) })
	return mux
}

func call(ctx context.Context, method, url string, body []byte) ([]byte, error) {
	res, err := http.DefaultClient.Do(must(http.NewRequestWithContext(ctx, method, "http://"+url, bytes.NewReader(body))))
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	body, err = io.ReadAll(res.Body)
	if err == nil && res.StatusCode != http.StatusOK {
		err = routing.ParseError(string(body))
	}
	return body, err
}
