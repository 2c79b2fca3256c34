package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/machine"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet/replog"
)

const (
	table         = "app.events"
	maxEventBytes = 64 << 10
	// maxPageBytes ends the response to a read. The reader continues in its next round.
	maxPageBytes = 1 << 20
)

type appendRequest struct {
	Route routing.Request
	Event []byte
}

const appendCall replog.JSONCall[appendRequest, catalog.LogOffset] = "append"

// page is the response to a routing.Read.
type page struct {
	Result routing.ReadResult
	Events [][]byte
}

type service struct{ *machine.Machine }

func addHandlers(m *machine.Machine) {
	s := service{m}
	m.Handle("POST /events/{user}", catalog.Permission{Role: catalog.Writer, Database: "app"}, s.post)
	m.HandleUnchecked("POST /reads", s.read)
	appendCall.Handle(m.Transport, func(ctx context.Context, r appendRequest) (catalog.LogOffset, error) {
		return m.Tablet.Append(ctx, r.Route, r.Event)
	})
}

// post forwards an event to the leader of its bucket.
func (s service) post(w http.ResponseWriter, r *http.Request) {
	event, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxEventBytes))
	if err != nil {
		http.Error(w, fmt.Sprintf("read an event of at most %d bytes: %v", maxEventBytes, err), http.StatusBadRequest)
		return
	}

	offset, err := s.forward(r.Context(), r.PathValue("user"), event)
	if err != nil {
		machine.WriteError(w, err)
		return
	}
	_, _ = fmt.Fprintln(w, offset) // a client that has left needs no offset
}

func (s service) forward(ctx context.Context, user string, event []byte) (offset catalog.LogOffset, err error) {
	// An event may have to wait for the next leader, which takes longer than a call to the cluster.
	ctx, cancel := context.WithTimeout(ctx, 2*s.Node.Client().Timeout())
	defer cancel()

	router, err := s.Node.Client().OpenRouter(ctx, table) // a busy service keeps one open
	if err != nil {
		return 0, err
	}
	defer router.Close() //nolint:errcheck // it cannot affect the event

	err = router.Do(ctx, []routing.Value{routing.String(user)}, func(ctx context.Context, route routing.Route) error {
		offset, err = appendCall.Do(ctx, s.Transport, route.Addr(), appendRequest{Route: route.Request(), Event: event})
		return err
	})
	return offset, err
}

// read serves a client.Reader, whose request chooses the table.
func (s service) read(w http.ResponseWriter, r *http.Request) {
	var read routing.Read
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxEventBytes)).Decode(&read); err != nil {
		http.Error(w, fmt.Sprintf("decode a routing.Read: %v", err), http.StatusBadRequest)
		return
	}
	if err := s.Node.AuthorizeBucket(r.Context(), stave.HTTPCaller(r), catalog.Reader, read.Request.Bucket); err != nil {
		machine.WriteError(w, err)
		return
	}

	var response page
	size := 0
	response.Result = s.Tablet.ServeRead(r.Context(), read, func(_ catalog.LogOffset, event []byte) bool {
		response.Events = append(response.Events, event)
		size += len(event)
		return size < maxPageBytes
	})
	_ = json.NewEncoder(w).Encode(response) // an error means that the caller is gone
}
