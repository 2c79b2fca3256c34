// Command replicated is a log service whose processes each have their own disk. POST /log/KEY
// appends the body to the bucket of that key, and GET /log/KEY lists the rows of that bucket.
package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"math"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

const (
	table           = "logs.events"
	maxRequestBytes = 8 << 20
	shutdownGrace   = 2 * time.Second
)

func main() {
	opts, err := parseFlags(os.Args[1:])
	if err != nil {
		fmt.Fprintf(os.Stderr, "replicated: %v; see -help\n", err)
		os.Exit(2)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err = run(ctx, opts)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "replicated:", err)
		os.Exit(1)
	}
}

type options struct {
	id        catalog.ServerID
	dir       string
	addr      string
	endpoints []string
}

func parseFlags(args []string) (options, error) {
	flags := flag.NewFlagSet("replicated", flag.ExitOnError)
	id := flags.Int("id", 0, "tablet server ID")
	dir := flags.String("dir", "", "data directory of this process (required)")
	addr := flags.String("addr", "127.0.0.1:8100", "HTTP address of this process")
	endpoints := flags.String("endpoints", cmp.Or(os.Getenv("STAVE_ENDPOINTS"), "127.0.0.1:7401"),
		"comma-separated list of cluster endpoints")
	if err := flags.Parse(args); err != nil {
		return options{}, err
	}
	if flags.NArg() > 0 {
		return options{}, fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if *id < 0 || *id > math.MaxInt32 {
		return options{}, fmt.Errorf("-id is %d, want 0 to %d", *id, math.MaxInt32)
	}
	if *dir == "" {
		return options{}, errors.New("-dir is required")
	}

	return options{id: catalog.ServerID(*id), dir: *dir, addr: *addr, endpoints: strings.Split(*endpoints, ",")}, nil
}

// run serves requests until ctx is done or a component fails.
func run(ctx context.Context, opts options) (err error) {
	// Listen first, so that an address that is in use is never registered.
	listener, err := net.Listen("tcp", opts.addr)
	if err != nil {
		return err
	}
	defer listener.Close() //nolint:errcheck // already closed, unless the startup failed

	c, err := client.New(opts.endpoints)
	if err != nil {
		return fmt.Errorf("create client: %w", err)
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	router, err := c.OpenRouter(ctx, table)
	if err != nil {
		return fmt.Errorf("open table %s: %w", table, err)
	}
	defer func() { err = errors.Join(err, router.Close()) }()

	cfg := tablet.Config{ID: opts.id, Addr: opts.addr, Dir: opts.dir}
	ts, err := replog.Start(ctx, c, cfg, fileStore{dir: opts.dir})
	if err != nil {
		return err
	}

	server := &http.Server{Handler: newHandler(ts, router), ReadHeaderTimeout: time.Minute}
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	log.Print("serving on ", listener.Addr())

	select {
	case <-ctx.Done():
	case err = <-served:
	case <-ts.Done():
		err = fmt.Errorf("tablet server stopped: %w", ts.Err())
	}

	// Followers fetch over HTTP while they take over the buckets, so HTTP stops last.
	closeErr := ts.Close()
	shutdownErr := shutDown(server)
	return errors.Join(err, closeErr, shutdownErr)
}

// shutDown stops an HTTP server. It interrupts the requests that outlast the grace period.
func shutDown(server *http.Server) error {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownGrace)
	defer cancel()

	err := server.Shutdown(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		return server.Close()
	}
	return err
}

// service implements the HTTP API.
type service struct {
	tablet *replog.Server
	router *client.Router
}

func newHandler(ts *replog.Server, router *client.Router) http.Handler {
	s := &service{tablet: ts, router: router}
	mux := http.NewServeMux()

	// For clients.
	mux.Handle("GET /log/{key}", endpoint(s.forward))
	mux.Handle("POST /log/{key}", endpoint(s.forward))

	// For the other servers.
	mux.Handle("GET /bucket/{request...}", endpoint(s.listRows))
	mux.Handle("POST /bucket/{request...}", endpoint(s.appendRow))
	mux.Handle("POST /fetch", endpoint(s.serveFetch))

	return http.MaxBytesHandler(mux, maxRequestBytes)
}

// forward sends a request to the leader of the key's bucket.
func (s *service) forward(r *http.Request, body []byte) ([]byte, error) {
	key := []routing.Value{routing.String(r.PathValue("key"))}

	var response []byte
	err := s.router.Do(r.Context(), key, func(ctx context.Context, route routing.Route) (err error) {
		response, err = call(ctx, r.Method, route.Addr(), "/bucket/"+route.Request().String(), body)
		return err
	})
	return response, err
}

// appendRow adds a row to a bucket that this server leads.
func (s *service) appendRow(r *http.Request, row []byte) ([]byte, error) {
	req, err := routing.ParseRequest(r.PathValue("request"))
	if err != nil {
		return nil, err
	}

	offset, err := s.tablet.Append(r.Context(), req, row)
	if err != nil {
		return nil, err
	}
	return fmt.Appendf(nil, "bucket %d, offset %d\n", req.Bucket.Bucket, offset), nil
}

// listRows returns the committed rows of a bucket that this server leads.
func (s *service) listRows(r *http.Request, _ []byte) ([]byte, error) {
	req, err := routing.ParseRequest(r.PathValue("request"))
	if err != nil {
		return nil, err
	}

	var out []byte
	_, err = s.tablet.Read(r.Context(), req, 0, func(offset catalog.LogOffset, row []byte) bool {
		out = fmt.Appendf(out, "%d %s\n", offset, row)
		return true
	})
	return out, err
}

// serveFetch responds to a follower's fileStore.Fetch.
func (s *service) serveFetch(r *http.Request, request []byte) ([]byte, error) {
	return s.tablet.ServeFetch(r.Context(), request)
}

// endpoint is an HTTP handler that maps a request body to a response body. Its errors are encoded so
// that the caller's router can tell whether to retry.
type endpoint func(r *http.Request, body []byte) ([]byte, error)

func (e endpoint) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, routing.FormatError(err), http.StatusBadRequest)
		return
	}

	response, err := e(r, body)
	if err != nil {
		http.Error(w, routing.FormatError(err), http.StatusServiceUnavailable)
		return
	}
	if _, err := w.Write(response); err != nil {
		log.Print("write response: ", err)
	}
}

// call invokes an endpoint of the server at addr, and decodes its error.
func call(ctx context.Context, method, addr, path string, body []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, "http://"+addr+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}

	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()

	response, err := io.ReadAll(res.Body)
	if err != nil {
		return nil, err
	}
	if res.StatusCode != http.StatusOK {
		return nil, routing.ParseError(string(response))
	}
	return response, nil
}
