package gateway_test

import (
	"bytes"
	"mime"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/stavedb/stave/api"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/server/gateway"
	"github.com/stavedb/stave/internal/testing/testinflate"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

var (
	schemaMu       sync.Mutex // protects schemaCompiler
	schemaCompiler *jsonschema.Compiler
)

// validate checks a JSON document against the schema at the given location in the OpenAPI document.
func validate(text []byte, location ...string) error {
	schemaMu.Lock()
	defer schemaMu.Unlock()

	if schemaCompiler == nil {
		doc, err := jsonschema.UnmarshalJSON(bytes.NewReader(gateway.OpenAPI))
		if err != nil {
			return err
		}
		schemaCompiler = jsonschema.NewCompiler()
		if err := schemaCompiler.AddResource("stave:///openapi.json", doc); err != nil {
			return err
		}
	}

	pointer := "stave:///openapi.json#"
	for _, name := range location {
		pointer += "/" + url.PathEscape(strings.ReplaceAll(name, "/", "~1"))
	}

	schema, err := schemaCompiler.Compile(pointer)
	if err != nil {
		return err
	}

	value, err := jsonschema.UnmarshalJSON(bytes.NewReader(text))
	if err != nil {
		return err
	}
	return schema.Validate(value)
}

func documented(p *gateway.APIPath) string {
	return strings.NewReplacer("=**", "", "{client.", "{").Replace(p.Template())
}

// checkResponse checks a response, or the complete lines of a stream, against the OpenAPI document.
func checkResponse(t testing.TB, method, path string, status int, header http.Header, body []byte) {
	t.Helper()
	p := gateway.FindPath(path)
	if !strings.HasPrefix(path, "/v1/") || method == http.MethodHead {
		return
	}

	kind, _, _ := mime.ParseMediaType(header.Get("Content-Type"))
	location := []string{"components", "schemas", "ErrorResponse"}
	if p != nil && p.Methods()[method] != nil {
		response := "default"
		if status == http.StatusOK {
			response = "200"
		}
		location = []string{
			"paths", documented(p), strings.ToLower(method), "responses", response, "content", kind, "schema",
		}
	}

	for line := range bytes.Lines(body) {
		if err := validate(line, location...); err != nil {
			t.Errorf("%s %s: the response with status %d violates the OpenAPI document: %.2000v\n%.500s",
				method, path, status, err, line)
		}
	}
}

// serveHTTP calls the node's HTTP handler, and checks the response against the OpenAPI document.
func serveHTTP(s *testserver.Node, r *http.Request) *httptest.ResponseRecorder {
	s.T.Helper()
	w := httptest.NewRecorder()
	s.Srv.Front.Handler().ServeHTTP(w, r)
	checkResponse(s.T, r.Method, r.URL.Path, w.Code, w.Header(), w.Body.Bytes())
	return w
}

// httpRequest converts a request message to HTTP, and checks its body against the OpenAPI document. A GET or
// DELETE request only includes the path parameters and the top-level strings.
func httpRequest(t *testing.T, rpc protoreflect.MethodDescriptor, message proto.Message) *http.Request {
	method, template := gateway.HTTPRule(rpc)
	m := proto.Clone(message).ProtoReflect()
	path := regexp.MustCompile(`\{[^}]+\}`).ReplaceAllStringFunc(template, func(parameter string) string {
		f := m.Descriptor().Fields().ByName(protoreflect.Name(strings.Trim(parameter, "{}=*")))
		if f == nil || m.Get(f).String() == "" {
			return "1"
		}
		defer m.Clear(f)
		return url.PathEscape(m.Get(f).String())
	})

	var body []byte
	if method != http.MethodGet && method != http.MethodDelete {
		body = testkit.Must(protojson.MarshalOptions{UseProtoNames: true}.Marshal(m.Interface()))(t)
		if rpc.Name() == "Route" {
			body = []byte(`{"rows":[{"a":1}]}`)
		}
		if err := validate(body, "paths", strings.ReplaceAll(template, "=**", ""), strings.ToLower(method),
			"requestBody", "content", "application/json", "schema"); err != nil {
			t.Errorf("%s %s: the request violates the OpenAPI document: %v", method, path, err)
		}
	}

	r := httptest.NewRequestWithContext(t.Context(), method, "http://127.0.0.1"+path, bytes.NewReader(body))
	r.Header.Set("Grpc-Timeout", "1S") // this closes streams
	return r
}

// Every write has an HTTP mapping. Every mapping is documented, and a call to it matches the document.
func TestOpenAPI_EveryOperation(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		for _, cmd := range testinflate.Setup() {
			testkit.Must(s.Node.Propose(s.Ctx(), cmd))(t)
		}

		calls, successes := 0, 0
		for _, r := range testserver.AllRPCs(t, s.Node.State()) {
			name := protoreflect.FullName(strings.ReplaceAll(r.Method[1:], "/", "."))
			rpc := testkit.Must(protoregistry.GlobalFiles.FindDescriptorByName(name))(t).(protoreflect.MethodDescriptor)
			if method, _ := gateway.HTTPRule(rpc); method == "" {
				if rpc.Input().Fields().ByName("client") != nil {
					t.Errorf("%s has no HTTP rule", name)
				}
				continue
			}

			w := serveHTTP(s, httpRequest(t, rpc, r.Base))
			calls++
			if w.Code == http.StatusOK {
				successes++
			} else if w.Code >= http.StatusInternalServerError && rpc.Name() != "TransferLeadership" { // there is one node
				t.Errorf("%s returned %d: %s", name, w.Code, w.Body)
			}
		}

		if successes < calls/2 {
			t.Errorf("only %d of %d calls succeeded, so too few responses were checked", successes, calls)
		}
	})
}

// Real responses do not set every field, so this test fills each response type to every depth.
func TestOpenAPI_EveryResponseField(t *testing.T) {
	for _, p := range gateway.APIPaths() {
		for _, rpc := range p.Methods() {
			for depth := range 7 {
				for choice := range 3 {
					m := testkit.Must(protoregistry.GlobalTypes.FindMessageByName(rpc.Output().FullName()))(t).New()
					fill(m, depth, choice)
					text := testkit.Must(wire.AppendJSON(nil, m.Interface()))(t)
					if err := validate(text, "components", "schemas", string(rpc.Output().Name())); err != nil {
						t.Fatalf("%s: %v\n%s", rpc.Name(), err, text)
					}
				}
			}
		}
	}
}

// fill sets the response header and the nested messages down to the given depth. The choice
// argument selects the member of each oneof.
func fill(m protoreflect.Message, depth, choice int) {
	for i := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(i)
		o := f.ContainingOneof()
		notChosen := o != nil && o.Fields().Get(choice%o.Fields().Len()) != f
		if notChosen || f.IsMap() {
			continue
		}

		switch {
		case f.Message() != nil && depth == 0 && f.Message().Name() != "ResponseHeader":
		case f.Message() != nil && f.IsList():
			fill(m.Mutable(f).List().AppendMutable().Message(), depth-1, choice)
		case f.Message() != nil:
			fill(m.Mutable(f).Message(), max(depth-1, 0), choice)
		case f.IsList():
			m.Mutable(f).List().Append(m.Mutable(f).List().NewElement())
		default:
			m.Set(f, m.NewField(f))
		}
	}
}

// The bodies in the documentation have objects whose keys are column names.
func TestOpenAPI_RequestBodies(t *testing.T) {
	for _, tt := range []struct {
		schema, body string
		valid        bool
	}{
		{"RouteBody", `{"rows":[{"a":1,"dt":"2026-11-30"}]}`, true},
		{"RouteBody", `{"rows":["{}"]}`, false},
		{"RouteBody", `{}`, false},
		{"CreatePartitionsBody", `{"partitions":[{"dt":"2026-12-17"}]}`, true},
		{"PutBody", `{"text":"b","expected_version":7}`, true},
		{"PutBody", `{"text":"b","expected_version":"seven"}`, false},
		{"PutBody", `{"txet":"b"}`, false},
	} {
		if err := validate([]byte(tt.body), "components", "schemas", tt.schema); (err == nil) != tt.valid {
			t.Errorf("%s as %s: error = %v, want valid = %t", tt.body, tt.schema, err, tt.valid)
		}
	}
}

func TestHTTP_WrongMethod(t *testing.T) {
	w, _ := newWeb(t)
	for request, want := range map[string]string{
		"GET /v1/tables/a.b:route": "POST", "DELETE /v1/tables/a.b:rescale": "POST",
		"PUT /v1/tables/a.b":    "DELETE, GET, PATCH",
		"POST /v1/kv/a/b:route": "DELETE, GET, PUT", "TRACE /v1/watch": "GET",
	} {
		method, path, _ := strings.Cut(request, " ")
		if code, _, header := w.do(method, path, ""); code != http.StatusMethodNotAllowed || header.Get("Allow") != want {
			t.Errorf("%s = %d with Allow %q, want 405 with Allow %q", request, code, header.Get("Allow"), want)
		}
	}
}

// A request that conflicts with a running rebalance is not a server error.
func TestHTTP_RebalanceConflictStatus(t *testing.T) {
	w := httptest.NewRecorder()
	gateway.HTTPError(t.Context(), nil, nil, w, nil, api.StatusFromError(catalog.ErrRebalanceFailure).Err())
	if w.Code != http.StatusConflict {
		t.Errorf("status = %d, want 409", w.Code)
	}
}
