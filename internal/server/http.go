package server

import (
	"bytes"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/admission"
	"github.com/stavedb/stave/internal/server/console"
	"github.com/stavedb/stave/internal/wire"
)

// openGateway opens the HTTP side, with an in-memory connection to the gRPC side.
func (s *Server) openGateway() error {
	s.memory = bufconn.Listen(memoryBuffer)
	conn, err := grpc.NewClient("passthrough:///memory",
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return s.memory.DialContext(ctx) }),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithUnaryInterceptor(gatewayUnary), grpc.WithStreamInterceptor(gatewayStream),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30), grpc.ForceCodecV2(codec{})),
		grpc.WithStaticStreamWindowSize(gatewayWindow), grpc.WithStaticConnWindowSize(connWindow),
	)
	if err != nil {
		return err
	}
	mux := runtime.NewServeMux(
		runtime.WithMarshalerOption(runtime.MIMEWildcard, documents{wire.HTTPMarshaler()}),
		runtime.WithMarshalerOption(linesType, lines{documents{wire.HTTPMarshaler()}}),
		runtime.WithUnescapingMode(runtime.UnescapingModeAllCharacters),
		runtime.WithErrorHandler(httpError),
		// Only the trace headers are passed on.
		runtime.WithIncomingHeaderMatcher(func(name string) (string, bool) {
			name = strings.ToLower(name)
			return name, name == "traceparent" || name == "tracestate"
		}),
		runtime.WithRoutingErrorHandler(routingError),
		runtime.WithDisablePathLengthFallback(), // it would treat a POST of curl -d as a GET where only GET is served
	)
	for _, register := range []func(context.Context, *runtime.ServeMux, *grpc.ClientConn) error{
		pb.RegisterCatalogHandler, pb.RegisterPlacementHandler, pb.RegisterStorageHandler, pb.RegisterKVHandler, pb.RegisterWatchHandler,
		pb.RegisterClusterHandler, pb.RegisterAccessHandler,
	} {
		if err := register(context.Background(), mux, conn); err != nil {
			return errors.Join(err, conn.Close())
		}
	}
	s.gateway = conn
	s.serveMemory(memoryListener{s.memory, true})
	if s.front = s.cfg.Front; s.front == nil {
		s.front = newFront(s.cfg.Logger, s.node.TLS())
	}
	s.front.take(s.routes(mux), s.metrics.refused("pending_connections"))
	return nil
}

func (s *Server) serveMemory(l memoryListener) {
	s.group.Go(func() {
		if err := s.grpc.Serve(l); err != nil && !s.isClosing() {
			s.cfg.Logger.Error("in-memory listener failed", "error", err)
		}
	})
}

// openAPI describes the HTTP API; make generate writes it.
//
//go:embed openapi.json
var openAPI []byte

func (s *Server) routes(gateway http.Handler) http.Handler {
	public := console.Files()
	maps.Copy(public, map[string]http.Handler{
		"/livez": http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			if err := s.node.Err(); err != nil {
				plain(w, http.StatusServiceUnavailable, "node has ended: "+err.Error())
				return
			}
			plain(w, http.StatusOK, "ok")
		}),
		"/openapi.json": http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "application/json")
			_, _ = w.Write(openAPI) //nolint:errcheck // the reader has left
		}),
		"/readyz": readyHandler(s.Ready),
	})
	for path, h := range public {
		public[path] = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			s.admitCertificate(socketOf(r.Context()), r.TLS)
			h.ServeHTTP(w, r)
		})
	}
	own := map[string]http.Handler{}
	if s.cfg.Gatherer != nil {
		own["/metrics"] = http.HandlerFunc(s.serveMetrics)
	}
	return readOnly(public, s.notFromOtherSites(s.authenticated(readOnly(own, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.cfg.PProf != nil && strings.HasPrefix(r.URL.Path+"/", "/debug/pprof/") {
			s.forOperators(s.cfg.PProf).ServeHTTP(w, r) // profiles show memory
			return
		}
		body, err := readBody(w, r)
		if errors.Is(err, catalog.ErrTooLarge) {
			failure(w, http.StatusRequestEntityTooLarge, err)
			return
		} else if err != nil {
			httpError(r.Context(), nil, nil, w, r, s.status(err))
			return
		}
		query, _ := url.QueryUnescape(r.URL.RawQuery) //nolint:errcheck // the gateway refuses what it cannot read
		if !utf8.ValidString(r.URL.Path) || !utf8.ValidString(query) {
			failure(w, http.StatusBadRequest, refuse(catalog.ErrInvalidArgument, "%.256s is not valid UTF-8", r.URL.RequestURI()))
			return
		}
		// The gateway would ignore the body, and delete without the condition in it.
		if r.Method == http.MethodDelete && !slices.Contains([]string{"", "{}", "null"}, strings.TrimSpace(string(body))) {
			failure(w, http.StatusBadRequest, refuse(catalog.ErrInvalidArgument, "DELETE takes no body: its fields are query parameters"))
			return
		}
		readWithin(w, 0)
		r.Body = io.NopCloser(bytes.NewReader(body))
		r.Header = r.Header.Clone()
		r.Header.Del("Accept") // the gateway chooses a marshaler by the remaining headers
		if callOf(r.Context()).lines() {
			r.Header.Set("Accept", linesType)
		}
		gateway.ServeHTTP(w, r)
	})))))
}

// drainBytes is how much of a refused body is read and dropped. A client that is cut off while it
// still writes never sees the answer.
const drainBytes = 16 * bodyBytes

// readBody reads the whole body, so that a body that is too long is rejected before any of it is
// processed. It charges the call for the body and for decoding it.
func readBody(w http.ResponseWriter, r *http.Request) ([]byte, error) {
	c := callOf(r.Context())
	body, err := io.ReadAll(&chargedReader{io.LimitReader(r.Body, bodyBytes+1), c})
	switch {
	case err == nil && len(body) > bodyBytes:
		err = &catalog.Error{Code: catalog.ErrTooLarge, Limit: bodyBytes, Message: fmt.Sprintf("the body is above %d bytes", bodyBytes)}
		fallthrough
	case errors.Is(err, catalog.ErrBusy), errors.Is(err, catalog.ErrTooLarge):
		c.memory.Shrink(2 * int64(len(body)))
		_, _ = io.Copy(io.Discard, http.MaxBytesReader(w, r.Body, drainBytes)) //nolint:errcheck // best effort for a client that still writes
		return nil, err
	case err != nil:
		return nil, refuse(catalog.ErrInvalidArgument, "the body ended after %d bytes: %s", len(body), err)
	}
	n, depth := measureJSON(body)
	if depth > bodyDepth {
		return nil, tooLarge(bodyDepth, depth, "the body has %d levels of nesting, above %d", depth, bodyDepth)
	}
	if n > bodyValues {
		return nil, tooLarge(bodyValues, n, "the body has %d values, above %d", n, bodyValues)
	}
	// Unlike in a protobuf message, fields count as values.
	return body, c.charge(copies*int64(len(body))+valueBytes/2*int64(n), admission.Normal)
}

// chargedReader charges a call twice for what is read, because io.ReadAll grows its buffer.
type chargedReader struct {
	io.Reader
	c *call
}

// Read implements io.Reader.
func (r *chargedReader) Read(p []byte) (int, error) {
	n, err := r.Reader.Read(p)
	if n > 0 {
		if err := r.c.charge(2*int64(n), admission.Normal); err != nil {
			return 0, err
		}
	}
	return n, err
}

// measureJSON counts the brackets and commas of a JSON text, which are at least as many as its values.
// It also returns the maximum nesting depth.
func measureJSON(text []byte) (n, depth int) {
	quoted, level := false, 0
	for i := 0; i < len(text); i++ {
		switch c := text[i]; {
		case c == '"':
			quoted = !quoted
		case quoted && c == '\\':
			i++
		case quoted:
		case c == '{' || c == '[':
			n++
			level++
			depth = max(depth, level)
		case c == '}' || c == ']':
			level--
		case c == ',':
			n++
		}
	}
	return n, depth
}

// linesType is the content type of a stream: a JSON document per line.
const linesType = "application/x-ndjson"

// documents is the JSON of the API. A list is one document, see listPage. On any other stream, each
// message is one line without an envelope, and an error is the last line.
type documents struct{ runtime.Marshaler }

// StreamContentType implements runtime.StreamContentType.
func (d documents) StreamContentType(v any) string {
	if m, ok := v.(proto.Message); ok && nextField(m.ProtoReflect().Descriptor()) != nil {
		return d.ContentType(v)
	}
	return linesType
}

// Marshal implements runtime.Marshaler.
func (d documents) Marshal(v any) ([]byte, error) {
	switch m := v.(type) {
	case map[string]any:
		if r, ok := m["result"]; ok && len(m) == 1 {
			return d.Marshaler.Marshal(r)
		}
	case map[string]proto.Message:
		if st, ok := m["error"].(*spb.Status); ok {
			return d.Marshaler.Marshal(wire.ErrorJSON(errorFromStatus(status.FromProto(st))))
		}
	}
	text, err := d.Marshaler.Marshal(v)
	return append(text, '\n'), err // in a stream, the gateway writes the line end
}

// NewDecoder implements runtime.Marshaler. The rows of a RouteRequest are JSON objects.
func (d documents) NewDecoder(r io.Reader) runtime.Decoder {
	return runtime.DecoderFunc(func(v any) error {
		read := io.ReadAll
		if _, ok := v.(*pb.RouteRequest); ok {
			read = rowsAsText
		}
		body, err := read(r)
		if err != nil {
			return err
		}
		if err := d.Marshaler.NewDecoder(bytes.NewReader(body)).Decode(v); err != nil {
			return bodyError(err, v)
		}
		if !json.Valid(body) {
			return errors.New("the body has more than one JSON document")
		}
		return nil
	})
}

// bodyError adds the fields of a request to the error of its decoder. io.EOF is returned unchanged: the
// gateway accepts an empty body.
func bodyError(err error, request any) error {
	m, ok := request.(proto.Message)
	switch {
	case !ok || errors.Is(err, io.EOF):
		return err
	case errors.Is(err, io.ErrUnexpectedEOF):
		return errors.New("the JSON of the body ends too early")
	}
	fields := m.ProtoReflect().Descriptor().Fields()
	names := make([]string, fields.Len())
	for i := range names {
		if names[i] = fields.Get(i).TextName(); fields.Get(i).Kind() == protoreflect.BytesKind {
			names[i] += " (base64)"
		}
	}
	return fmt.Errorf("%w; want JSON with the fields %s", err, strings.Join(names, ", "))
}

// rowsAsText replaces each element of rows in a body by its JSON text. As a protobuf value, a
// number would lose digits.
func rowsAsText(r io.Reader) ([]byte, error) {
	body, err := io.ReadAll(r)
	fields := map[string]json.RawMessage{}
	if err != nil || json.Unmarshal(body, &fields) != nil || fields["rows"] == nil {
		return body, err // the decoder reports the problem
	}
	var rows []json.RawMessage
	if err := json.Unmarshal(fields["rows"], &rows); err != nil {
		return nil, fmt.Errorf("rows is %.64s, want a list of JSON objects", fields["rows"])
	}
	if !utf8.Valid(body) {
		return nil, errors.New("the body is not valid UTF-8")
	}
	texts := make([]string, len(rows))
	for i, row := range rows {
		texts[i] = string(row)
	}
	if fields["rows"], err = json.Marshal(texts); err != nil {
		return nil, err
	}
	return json.Marshal(fields)
}

// lines is documents for a request that accepts linesType: lists are also sent as lines.
type lines struct{ documents }

// StreamContentType implements runtime.StreamContentType.
func (lines) StreamContentType(any) string { return linesType }

// errorFromStatus converts a status to an error without gRPC terms.
func errorFromStatus(st *status.Status) error {
	err := api.ErrorFromStatus(st)
	var rpc *api.RPCError
	if errors.As(err, &rpc) {
		text := rpc.Message
		if strings.HasPrefix(text, "more than one value provided for key") { // in a query: NAME=VALUE
			text = "a parameter with values by key is written NAME[KEY]=VALUE, as filter[day]=2027-01-01"
		}
		return &catalog.Error{Code: rpc.Code(), Message: text}
	}
	return err
}

func httpError(_ context.Context, _ *runtime.ServeMux, _ runtime.Marshaler, w http.ResponseWriter, _ *http.Request, err error) {
	st := status.Convert(err)
	w.Header().Del("Trailer")
	w.Header().Del("Transfer-Encoding")
	failure(w, runtime.HTTPStatusFromCode(st.Code()), errorFromStatus(st))
}

// routingError answers an unknown path or method.
func routingError(_ context.Context, _ *runtime.ServeMux, _ runtime.Marshaler, w http.ResponseWriter, r *http.Request, code int) {
	failure(w, code, notServed(r, code))
}
