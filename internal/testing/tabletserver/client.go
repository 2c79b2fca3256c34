package tabletserver

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"strconv"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
)

const bucketHeader = "Bucket"

// Row is a value at an offset of a bucket. The value must not contain a newline.
type Row struct {
	Offset catalog.LogOffset
	Value  string
}

// Ack is the offset of an appended row, and the leader epoch in which the request arrived.
type Ack struct {
	Offset catalog.LogOffset
	Epoch  catalog.LeaderEpoch
}

// Scan contains all rows of a bucket with an offset in [From, Next). Epoch is as in Ack.
type Scan struct {
	Epoch      catalog.LeaderEpoch
	From, Next catalog.LogOffset
	Rows       []Row `json:",omitzero"`
}

type dialFunc = func(ctx context.Context, addr string) (net.Conn, error)

// Client sends requests to servers. It never retries a request, and is safe for concurrent use.
type Client struct{ transport *http.Transport }

// NewClient returns a client. The caller must close it.
func NewClient(dial func(ctx context.Context, addr string) (net.Conn, error)) Client {
	return Client{&http.Transport{
		DialContext:         func(ctx context.Context, _, addr string) (net.Conn, error) { return dial(ctx, addr) },
		MaxIdleConnsPerHost: 16, DisableCompression: true,
	}}
}

// Close closes the idle connections.
func (c Client) Close() { c.transport.CloseIdleConnections() }

// Started returns an error unless the process at addr has registered with the cluster.
func (c Client) Started(ctx context.Context, addr string) error {
	_, err := c.post(ctx, addr+"/started", "", nil)
	return err
}

// Append appends a row.
func (c Client) Append(ctx context.Context, r routing.Route, value string) (ack Ack, err error) {
	response, err := c.post(ctx, r.Addr()+"/append", r.Request().String(), []byte(value))
	if err != nil {
		return Ack{}, err
	}
	err = json.Unmarshal(response, &ack)
	return ack, err
}

// Read returns the committed rows, starting at an offset.
func (c Client) Read(ctx context.Context, r routing.Route, from catalog.LogOffset) (scan Scan, err error) {
	response, err := c.post(ctx, r.Addr()+"/read", r.Request().String(), strconv.AppendInt(nil, int64(from), 10))
	if err != nil {
		return Scan{}, err
	}
	err = json.Unmarshal(response, &scan)
	return scan, err
}

// put sets a row on shared storage.
func (c Client) put(ctx context.Context, r routing.Route, row keyValue) error {
	body, err := json.Marshal(row)
	if err != nil {
		return err
	}
	_, err = c.post(ctx, r.Addr()+"/put", r.Request().String(), body)
	return err
}

// get returns the value of a key on shared storage, or "" if there is none.
func (c Client) get(ctx context.Context, r routing.Route, key string) (string, error) {
	value, err := c.post(ctx, r.Addr()+"/get", r.Request().String(), []byte(key))
	return string(value), err
}

// Call is a Transport. It posts the request, and returns the body of the response. Unless the status is 200, it
// passes that body to routing.ParseError.
func (c Client) Call(ctx context.Context, addr, path string, request []byte) ([]byte, error) {
	return c.post(ctx, addr+path, "", request)
}

func (c Client) post(ctx context.Context, target, bucket string, body []byte) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+target, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}

	req.Header.Set(bucketHeader, bucket)
	response, err := c.transport.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	body, err = io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		return nil, routing.ParseError(string(body))
	}
	return body, err
}
