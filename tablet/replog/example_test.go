package replog_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"sync"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// memoryStore is a minimal replog.Store. A real one keeps its logs on the disk that has tablet.Config.Dir.
type memoryStore struct {
	mu   sync.Mutex
	logs map[routing.TableBucket]*memoryLog
}

func (s *memoryStore) Open(id routing.TableBucket) (replog.Log, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.logs[id] == nil {
		s.logs[id] = &memoryLog{}
	}
	return s.logs[id], nil
}

func (s *memoryStore) Delete(_ context.Context, d tablet.Deletion) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id := range s.logs {
		if d.Covers(id) {
			delete(s.logs, id)
		}
	}
	return nil
}

func (s *memoryStore) Fetch(ctx context.Context, addr string, request []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+addr+"/fetch", bytes.NewReader(request))
	if err != nil {
		return nil, err
	}

	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()

	if res.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("fetch from %s: %s", addr, res.Status)
	}
	return io.ReadAll(res.Body)
}

// memoryLog needs no lock, because only Sync overlaps with other calls.
type memoryLog struct{ records []replog.Record }

func (l *memoryLog) Read(from catalog.LogOffset, _ int) ([]replog.Record, error) {
	return l.records[from : from+1], nil
}

func (l *memoryLog) Append(records []replog.Record) error {
	l.records = append(l.records, records...)
	return nil
}

func (l *memoryLog) Truncate(end catalog.LogOffset) error {
	l.records = l.records[:end]
	return nil
}

func (l *memoryLog) End() catalog.LogOffset { return catalog.LogOffset(len(l.records)) }
func (l *memoryLog) Sync() error            { return nil }
func (l *memoryLog) Close() error           { return nil }

// post adapts a function to HTTP. A client's router can parse the error.
func post(serve func(r *http.Request, body []byte) ([]byte, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, replog.DefaultMaxMessageBytes))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}

		response, err := serve(r, body)
		if err != nil {
			http.Error(w, routing.FormatError(err), http.StatusConflict)
			return
		}
		_, _ = w.Write(response) // the caller has gone if this fails
	}
}

// This server replicates the rows that are posted to it. Its port must only be reachable by trusted callers.
func Example() {
	c, err := client.New([]string{"127.0.0.1:7401"})
	if err != nil {
		log.Print(err)
		return
	}
	defer c.Close()

	const addr = "10.0.0.1:9000"
	ts, err := replog.Start(context.Background(), c, replog.Config{
		Tablet: tablet.Config{ID: 1, Addr: addr, Dir: "/var/lib/rows"},
		Store:  &memoryStore{logs: map[routing.TableBucket]*memoryLog{}},
	})
	if err != nil {
		log.Print(err)
		return
	}
	defer ts.Close()

	mux := http.NewServeMux()
	mux.Handle("POST /fetch", post(func(r *http.Request, body []byte) ([]byte, error) {
		return ts.ServeFetch(r.Context(), body)
	}))
	mux.Handle("POST /rows", post(func(r *http.Request, row []byte) ([]byte, error) {
		req, err := routing.ParseRequest(r.Header.Get("Bucket"))
		if err != nil {
			return nil, err
		}

		offset, err := ts.Append(r.Context(), req, row)
		return fmt.Append(nil, offset), err
	}))
	log.Print(http.ListenAndServe(addr, mux))
}
