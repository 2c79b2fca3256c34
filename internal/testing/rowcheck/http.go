package rowcheck

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
)

// BucketHeader is the optional response header with the number of the bucket that a server has used.
const BucketHeader = "Stave-Bucket"

const maxResponseBytes = 4 << 10

// HTTPStore is a Store for the protocol in docs/reference/row-protocol.md. It is safe for concurrent use.
type HTTPStore struct {
	client  *http.Client
	addrOf  func(host string) string
	usesTLS atomic.Bool
}

// NewHTTPStore returns a store that connects to the given address of each host. If config is not nil, it uses TLS
// unless the server turns out not to. The caller must close the store.
func NewHTTPStore(
	dial func(ctx context.Context, addr string) (net.Conn, error), addrOf func(host string) string, config *tls.Config,
) *HTTPStore {
	transport := &http.Transport{
		DialContext:     func(ctx context.Context, _, addr string) (net.Conn, error) { return dial(ctx, addr) },
		TLSClientConfig: config, MaxIdleConnsPerHost: 32, DisableCompression: true,
	}
	s := &HTTPStore{client: &http.Client{Transport: transport}, addrOf: addrOf}
	s.usesTLS.Store(config != nil)
	return s
}

// Close closes the idle connections, and cancels those that are being opened.
func (s *HTTPStore) Close() { s.client.CloseIdleConnections() }

// Put implements Store.
func (s *HTTPStore) Put(ctx context.Context, host string, row Row, value string) (int32, error) {
	_, bucket, err := s.do(ctx, http.MethodPut, host, row, value)
	return bucket, err
}

// Get implements Store.
func (s *HTTPStore) Get(ctx context.Context, host string, row Row) (string, int32, error) {
	return s.do(ctx, http.MethodGet, host, row, "")
}

// Delete implements Store.
func (s *HTTPStore) Delete(ctx context.Context, host string, row Row) (int32, error) {
	_, bucket, err := s.do(ctx, http.MethodDelete, host, row, "")
	return bucket, err
}

// unsupportedStatuses lists the responses of a server that has no handler for a method.
var unsupportedStatuses = []int{http.StatusNotFound, http.StatusMethodNotAllowed, http.StatusNotImplemented}

func (s *HTTPStore) do(ctx context.Context, method, host string, row Row, body string) (string, int32, error) {
	scheme := "http"
	if s.usesTLS.Load() {
		scheme = "https"
	}
	url := fmt.Sprintf("%s://%s/rows/%s/%s", scheme, s.addrOf(host), row.Partition, row.Key)
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return "", UnknownBucket, err
	}

	response, err := s.client.Do(request)
	if errors.Is(err, http.ErrSchemeMismatch) || errors.As(err, new(tls.RecordHeaderError)) {
		s.usesTLS.Store(false)
	}
	if err != nil {
		return "", UnknownBucket, err
	}
	defer response.Body.Close()

	data, err := io.ReadAll(io.LimitReader(response.Body, maxResponseBytes))
	if err != nil {
		return "", UnknownBucket, err
	}
	text := strings.TrimSpace(string(data))

	bucket := int64(UnknownBucket)
	if header := response.Header.Get(BucketHeader); header != "" {
		bucket, err = strconv.ParseInt(header, 10, 32)
		if err != nil || bucket < 0 {
			return "", UnknownBucket, fmt.Errorf("the header %s is %q, want a bucket number", BucketHeader, header)
		}
	}

	switch status := response.StatusCode; {
	case status/100 == 2:
		return text, int32(bucket), nil
	case status == http.StatusNotFound && method == http.MethodGet:
		return "", int32(bucket), nil
	case slices.Contains(unsupportedStatuses, status) && method == http.MethodDelete:
		return "", UnknownBucket, fmt.Errorf("%w: DELETE returned %s", ErrNoDelete, response.Status)
	}
	return "", UnknownBucket, fmt.Errorf("%s %s: %s: %.200s", method, request.URL.Path, response.Status, text)
}
