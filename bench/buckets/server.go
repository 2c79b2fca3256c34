package buckets

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"runtime/metrics"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// usage is a server's response to /usage. The peaks cover the time since the previous one.
type usage struct {
	tablet.Metrics
	Fetches        int64 // sent to other servers since the start
	Goroutines     uint64
	PeakGoroutines uint64
	Bytes          uint64 // that the Go runtime holds from the operating system
	PeakBytes      uint64
}

// server is a tablet server process. It implements replog.Store.
type server struct {
	dir  string
	logs *replog.Server

	mu    sync.Mutex
	usage usage
}

// serve runs a server until ctx is done. It prints its address once it has started.
func serve(ctx context.Context, o options) (err error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	c, err := client.New(strings.Split(o.endpoints, ","))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	s := &server{dir: o.dir}
	go s.sample(ctx)
	cfg := tablet.Config{ID: catalog.ServerID(o.id), Addr: listener.Addr().String(), Dir: o.dir}
	s.logs, err = replog.Start(ctx, c, replog.Config{Tablet: cfg, Store: s})
	if err != nil {
		return err
	}

	go http.Serve(listener, s) //nolint:errcheck // it runs until the process exits
	fmt.Println(cfg.Addr)
	<-ctx.Done()
	return s.logs.Close()
}

func (s *server) sample(ctx context.Context) {
	samples := []metrics.Sample{
		{Name: "/sched/goroutines:goroutines"},
		{Name: "/memory/classes/total:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
	}
	for platform.Sleep(ctx, 10*time.Millisecond) == nil {
		metrics.Read(samples)
		s.mu.Lock()
		u := &s.usage
		u.Goroutines = samples[0].Value.Uint64()
		u.Bytes = samples[1].Value.Uint64() - samples[2].Value.Uint64()
		u.PeakGoroutines = max(u.PeakGoroutines, u.Goroutines)
		u.PeakBytes = max(u.PeakBytes, u.Bytes)
		s.mu.Unlock()
	}
}

func (s *server) takeUsage() usage {
	s.mu.Lock()
	u := s.usage
	s.usage.PeakGoroutines = u.Goroutines
	s.usage.PeakBytes = u.Bytes
	s.mu.Unlock()

	u.Metrics = s.logs.Metrics()
	return u
}

func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	response, err := s.handle(r)
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Write(response)
}

func (s *server) handle(r *http.Request) ([]byte, error) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}

	switch r.URL.Path {
	case "/fetch":
		return s.logs.ServeFetch(r.Context(), body)
	case "/usage":
		return json.Marshal(s.takeUsage())
	}

	req, err := routing.ParseRequest(string(body))
	if err != nil {
		return nil, err
	}
	rows := slices.Repeat([][]byte{make([]byte, rowBytes)}, lagBytes/rowBytes)
	_, err = s.logs.Append(r.Context(), req, rows...)
	return nil, err
}

func post(ctx context.Context, url string, body []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()

	response, err := io.ReadAll(res.Body)
	if res.StatusCode != http.StatusOK {
		return nil, errors.New(string(response))
	}
	return response, err
}

func (s *server) Fetch(ctx context.Context, addr string, request []byte) ([]byte, error) {
	s.mu.Lock()
	s.usage.Fetches++
	s.mu.Unlock()
	return post(ctx, addr+"/fetch", request)
}

func (*server) Delete(context.Context, tablet.Deletion) error {
	return errors.New("the benchmark moves and drops nothing")
}

func (s *server) Open(b routing.TableBucket) (replog.Log, error) {
	name := fmt.Sprintf("%d-%d.log", b.Table, b.Bucket)
	file, err := os.OpenFile(filepath.Join(s.dir, name), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	size, err := file.Seek(0, io.SeekEnd)
	return &fileLog{file: file, end: catalog.LogOffset(size / slotBytes)}, err
}

// fileLog keeps nothing in memory. Each record has a slot of the same size: its epoch, its length and its data.
type fileLog struct {
	file *os.File
	end  catalog.LogOffset
}

const (
	rowBytes    = 16 << 10
	headerBytes = 8
	slotBytes   = headerBytes + rowBytes
)

func (l *fileLog) Read(from catalog.LogOffset, _ int) ([]replog.Record, error) {
	slot := make([]byte, slotBytes)
	if _, err := l.file.ReadAt(slot, int64(from)*slotBytes); err != nil {
		return nil, err
	}
	epoch := catalog.LeaderEpoch(binary.BigEndian.Uint32(slot))
	length := binary.BigEndian.Uint32(slot[4:])
	return []replog.Record{{Epoch: epoch, Data: slot[headerBytes:][:length]}}, nil
}

func (l *fileLog) Append(records []replog.Record) error {
	slot := make([]byte, slotBytes)
	for _, r := range records {
		binary.BigEndian.PutUint32(slot, uint32(r.Epoch))
		binary.BigEndian.PutUint32(slot[4:], uint32(len(r.Data)))
		copy(slot[headerBytes:], r.Data)
		if _, err := l.file.WriteAt(slot, int64(l.end)*slotBytes); err != nil {
			return err
		}
		l.end++
	}
	return nil
}

func (l *fileLog) Truncate(end catalog.LogOffset) error {
	l.end = end
	return l.file.Truncate(int64(end) * slotBytes)
}

func (l *fileLog) End() catalog.LogOffset { return l.end }
func (l *fileLog) Sync() error            { return l.file.Sync() }
func (l *fileLog) Close() error           { return l.file.Close() }
