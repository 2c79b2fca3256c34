package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/machine"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet/replog"
)

const (
	maxKeyBytes   = 1 << 10
	maxValueBytes = 64 << 10
	maxBatchBytes = 256 << 10
	// requestTimeout covers a failover, during which a request waits for the next leader.
	requestTimeout = 30 * time.Second
	trimInterval   = time.Second
	// bucketHeader tells a caller, such as stave-chaos, which bucket has the row.
	bucketHeader = "Stave-Bucket"
)

// The calls between machines.
const (
	putCall  replog.JSONCall[[]bucketWrite, []string]   = "put"
	getCall  replog.JSONCall[getRequest, getResponse]   = "get"
	copyCall replog.JSONCall[copyRequest, copyResponse] = "rows"
)

// service implements the HTTP API.
type service struct {
	machine *machine.Machine
	self    admin.Machine
	store   *store
	router  *client.Router
}

func (s *service) addHandlers() {
	m := s.machine
	reader := catalog.Permission{Role: catalog.Reader, Database: database}
	writer := catalog.Permission{Role: catalog.Writer, Database: database}
	m.Handle("PUT /rows/{partition}/{key}", writer, s.put)
	m.Handle("POST /rows", writer, s.putMany)
	m.Handle("DELETE /rows/{partition}/{key}", writer, s.delete)
	m.Handle("GET /rows/{partition}/{key}", reader, s.get)
	m.Handle("GET /can-stop", reader, s.canStop)

	putCall.Handle(m.Transport, s.putLocal)
	getCall.Handle(m.Transport, s.getLocal)
	copyCall.Handle(m.Transport, s.copyRows)
}

// getRequest is a request to the leader of a bucket.
type getRequest struct {
	// Route has the bucket, and the bucket count that the sender has used. The leader rejects a wrong count.
	Route routing.Request
	Key   []byte
}

type getResponse struct {
	Value []byte
	Found bool
}

func (s *service) get(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
	defer cancel()

	// The router finds the partition's own bucket count, and retries if the leader has changed or rejects the route.
	var response getResponse
	key := r.PathValue("key")
	columns := columnsOf(r.PathValue("partition"), key)
	err := s.router.Do(ctx, columns, func(ctx context.Context, route routing.Route) (err error) {
		w.Header().Set(bucketHeader, strconv.Itoa(int(route.Bucket)))
		request := getRequest{Route: route.Request(), Key: []byte(key)}
		response, err = getCall.Do(ctx, s.machine.Transport, route.Addr(), request)
		return err
	}, client.ReadOnly())

	switch {
	case err != nil && !errors.Is(err, catalog.ErrPartitionNotExists):
		machine.WriteError(w, err)
	case !response.Found:
		http.NotFound(w, r)
	default:
		w.Header().Set("Content-Type", "application/octet-stream")
		_, _ = w.Write(response.Value) // an error means that the caller is gone
	}
}

func columnsOf(partition, key string) []routing.Value {
	return []routing.Value{routing.String(partition), routing.String(key)}
}

// write is a row that a caller wants to store or delete.
type write struct {
	Partition string `json:"partition"`
	Key       string `json:"key"`
	Value     []byte `json:"value"`
	isDelete  bool
}

func (w write) encode() []byte {
	return row{Key: []byte(w.Key), Value: w.Value, IsDeleted: w.isDelete}.encode()
}

func (w write) validate() error {
	if len(w.Key) < 1 || len(w.Key) > maxKeyBytes {
		return fmt.Errorf("%w: a key has %d bytes, want 1 to %d", catalog.ErrInvalidArgument, len(w.Key), maxKeyBytes)
	}
	if len(w.Value) > maxValueBytes {
		return fmt.Errorf("%w: a value has %d bytes, want at most %d",
			catalog.ErrInvalidArgument, len(w.Value), maxValueBytes)
	}
	return nil
}

func (s *service) put(w http.ResponseWriter, r *http.Request) {
	value, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxValueBytes))
	if err != nil {
		http.Error(w, fmt.Sprintf("read a value of at most %d bytes: %v", maxValueBytes, err), http.StatusBadRequest)
		return
	}

	s.writeOne(w, r, write{Partition: r.PathValue("partition"), Key: r.PathValue("key"), Value: value})
}

// delete appends a record too, so that followers and reshards see the deletion in its order.
func (s *service) delete(w http.ResponseWriter, r *http.Request) {
	s.writeOne(w, r, write{Partition: r.PathValue("partition"), Key: r.PathValue("key"), isDelete: true})
}

func (s *service) writeOne(w http.ResponseWriter, r *http.Request, only write) {
	if err := only.validate(); err != nil {
		machine.WriteError(w, err)
		return
	}

	buckets, errs := s.forwardWrites(r.Context(), []write{only})
	if errs != nil {
		machine.WriteError(w, errs[0])
		return
	}
	w.Header().Set(bucketHeader, strconv.Itoa(int(buckets[0])))
}

// putMany stores a list of rows, and responds with a list that has the error of each row, or "".
func (s *service) putMany(w http.ResponseWriter, r *http.Request) {
	var writes []write
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxBatchBytes)).Decode(&writes); err != nil {
		http.Error(w, fmt.Sprintf("read a list of at most %d bytes: %v", maxBatchBytes, err), http.StatusBadRequest)
		return
	}
	for i, write := range writes {
		if err := write.validate(); err != nil {
			machine.WriteError(w, fmt.Errorf("row %d: %w", i, err))
			return
		}
	}

	outcomes := make([]string, len(writes))
	_, errs := s.forwardWrites(r.Context(), writes)
	for i, err := range errs {
		if err != nil {
			outcomes[i] = routing.FormatError(err)
		}
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(outcomes) // an error means that the caller is gone
}

// bucketWrite is the part of a request to a leader that belongs to one bucket.
type bucketWrite struct {
	Route routing.Request
	Rows  [][]byte
}

// forwardWrites sends one request to each leader. It returns the bucket of each row, and the errors of
// client.Router.DoAll.
func (s *service) forwardWrites(ctx context.Context, writes []write) (buckets []int32, errs []error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	buckets = make([]int32, len(writes))
	send := func(ctx context.Context, batch client.RowBatch) error {
		request := make([]bucketWrite, len(batch.Buckets))
		for i, b := range batch.Buckets {
			request[i].Route = b.Route.Request()
			for _, at := range b.Rows {
				request[i].Rows = append(request[i].Rows, writes[at].encode())
				buckets[at] = request[i].Route.Bucket.Bucket
			}
		}

		outcomes, err := putCall.Do(ctx, s.machine.Transport, batch.Addr, request)
		if err != nil {
			return err
		}
		if len(outcomes) != len(request) {
			return fmt.Errorf("%s has sent %d outcomes for %d buckets", batch.Addr, len(outcomes), len(request))
		}
		for i, outcome := range outcomes {
			if outcome != "" {
				batch.Buckets[i].Err = routing.ParseError(outcome)
			}
		}
		return nil
	}

	rows := make([][]routing.Value, len(writes))
	for i, w := range writes {
		rows[i] = columnsOf(w.Partition, w.Key)
	}

	// A put is not idempotent: repeated after a timeout, it could overwrite the value of a later caller.
	return buckets, s.router.DoAll(ctx, rows, send, client.CreatePartition())
}

// putLocal writes to buckets that this server leads, and returns the error of each, or "".
func (s *service) putLocal(ctx context.Context, request []bucketWrite) ([]string, error) {
	outcomes := make([]string, len(request))
	var wg sync.WaitGroup
	for i, w := range request {
		wg.Go(func() {
			if err := s.putBucket(ctx, w); err != nil {
				outcomes[i] = routing.FormatError(err)
			}
		})
	}
	wg.Wait()
	return outcomes, nil
}

func (s *service) putBucket(ctx context.Context, w bucketWrite) error {
	// The sender has encoded the rows. Append only checks the keys of those that decode.
	if err := s.machine.Tablet.CheckRows(ctx, w.Route, w.Rows...); err != nil {
		return err
	}

	// Append checks the lease and the route, and returns when the rows are committed.
	_, err := s.machine.Tablet.Append(ctx, w.Route, w.Rows...)
	return err
}

// getLocal reads from a bucket that this server leads.
func (s *service) getLocal(ctx context.Context, r getRequest) (getResponse, error) {
	// In the wrong bucket, the row would seem not to exist.
	if err := s.machine.Tablet.CheckRows(ctx, r.Route, row{Key: r.Key}.encode()); err != nil {
		return getResponse{}, err
	}

	b, err := s.store.find(r.Route.Bucket)
	if err != nil {
		return getResponse{}, err
	}

	// CatchUp checks the lease and the route. Afterward, the rows include every write that has been acknowledged.
	if _, err := s.machine.Tablet.CatchUp(ctx, r.Route); err != nil {
		return getResponse{}, err
	}

	value, found, err := b.get(r.Key)
	if err != nil {
		return getResponse{}, s.reportDamage(r.Route.Bucket, err)
	}
	return getResponse{Value: value, Found: found}, nil
}

// copyRows serves a follower that is too far behind to catch up from the log.
func (s *service) copyRows(_ context.Context, r copyRequest) (copyResponse, error) {
	b, err := s.store.find(r.Bucket)
	if err != nil {
		return copyResponse{}, err
	}

	page, err := b.savedRows(r.After)
	if err != nil {
		return copyResponse{}, s.reportDamage(r.Bucket, err)
	}
	return page, nil
}

// reportDamage returns the error for a failed read of the rows. If the file is damaged, the tablet server hands the
// bucket over, and rebuilds its replica from another one.
func (s *service) reportDamage(id routing.TableBucket, cause error) error {
	if errors.Is(cause, errDamaged) {
		s.machine.Tablet.ReportDamage(id, cause)
	}
	return fmt.Errorf("%w: %w", catalog.ErrStorage, cause)
}

// keepTrimming applies the committed records of all replicas and removes the old ones, until the server stops.
func (s *service) keepTrimming(retained catalog.LogOffset, logger *slog.Logger) {
	for {
		select {
		case <-time.After(trimInterval):
		case <-s.machine.Tablet.Done():
			return
		}

		for id, b := range s.store.all() {
			if err := s.trim(id, b, retained); err != nil {
				logger.Debug("bucket was not trimmed", "bucket", id, "error", err)
			}
		}
	}
}

func (s *service) trim(id routing.TableBucket, b *bucket, retained catalog.LogOffset) error {
	ctx, cancel := context.WithTimeout(context.Background(), trimInterval)
	defer cancel()

	applied, err := s.machine.Tablet.CatchUpReplica(ctx, id)
	if err != nil {
		return s.reportDamage(id, err) // Apply can save rows
	}
	if applied.Offset-b.Start() < 2*retained {
		return nil
	}
	return s.machine.Tablet.Trim(ctx, id, catalog.AtOffset(applied.Offset-retained))
}
