package gateway_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/server/gateway"
	"github.com/stavedb/stave/internal/testing/memnet"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
	"github.com/stavedb/stave/raftnode"
)

// web is a test server that serves HTTP on a TCP socket.
type web struct {
	t    *testing.T
	base string
}

func (w web) do(method, path, body string) (int, string, http.Header) {
	w.t.Helper()
	return w.send(method, path, strings.NewReader(body))
}

func (w web) send(method, path string, body io.Reader) (int, string, http.Header) {
	w.t.Helper()
	req, err := http.NewRequestWithContext(testkit.Context(w.t), method, w.base+path, body)
	if err != nil {
		w.t.Fatal(err)
	}
	if method == http.MethodPost {
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded") // like curl -d
	}

	res, err := http.DefaultClient.Do(req)
	if err != nil {
		w.t.Fatal(err)
	}
	defer res.Body.Close() // the body is fully read

	text, err := io.ReadAll(res.Body)
	if err != nil {
		w.t.Fatal(err)
	}

	checkResponse(w.t, method, req.URL.Path, res.StatusCode, res.Header, text)
	return res.StatusCode, string(text), res.Header
}

// newWeb opens a node and serves HTTP on the loopback interface. A Front serves requests until the
// node is open.
func newWeb(t *testing.T, hosts ...string) (web, *testserver.Node) {
	t.Helper()
	l := testkit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	w := web{t, "http://" + l.Addr().String()}
	front := gateway.NewFront(func() gateway.Waiting { return gateway.Waiting{Reason: "waits for n2", Peers: true} }, nil)
	go func() { _ = front.Serve(l) }() // returns when the server closes
	for path, want := range map[string]string{
		"/livez": "200 ok", "/readyz": "503 node is not open yet: waits for n2",
		"/readyz?exclude=peers": "200 ok, waiting for peers", "/v1/databases": `503 {"error":`,
	} {
		code, text, _ := w.do("GET", path, "")
		if got := fmt.Sprintf("%d %s", code, text); !strings.HasPrefix(got, want) {
			t.Errorf("%s before the node is open returned %s, want %s", path, got, want)
		}
	}

	network := memnet.New()
	n := testkit.Must(raftnode.Open(timeout(t, time.Minute), raftnode.Config{
		ID: "n1", Dir: t.TempDir(), RaftAddr: "n1:0", InitialCluster: map[string]string{"n1": "n1:0"},
		Network: network.Host("n1"), APIAddr: "n1:7401",
	}))(t)
	reg := prometheus.NewRegistry()
	s := testserver.ServeNode(t, n, func(c *testserver.Config) {
		c.Front = front
		c.Registerer = reg
		c.HTTP.Gatherer = reg
		c.HTTP.HTTPHosts = hosts
	})

	s.Await(testkit.Patience, "ready", func() error { return s.Srv.Ready(t.Context()) })
	return w, s
}

func TestHTTP(t *testing.T) {
	w, _ := newWeb(t)
	for _, tt := range []struct {
		method, path, body string
		code               int
		want               string
	}{
		{"GET", "/livez", "", 200, "ok"},
		{"GET", "/readyz", "", 200, "ok"},
		{"GET", "/openapi.json", "", 200, `{"components":`},
		{"POST", "/v1/databases", `{"name":"shop"}`, 200, `"database":{"name":"shop"`},
		{
			"POST", "/v1/databases", `{"name":"shop"}`, 409,
			`{"error":{"code":"DATABASE_ALREADY_EXIST","message":"database shop already exists`,
		},
		{"POST", "/v1/databases", `{"nam":"shop"}`, 400, `want JSON with the fields client, name,`},
		{"POST", "/v1/databases", `shop`, 400, `want JSON with the fields client, name,`},
		{"PUT", "/v1/kv/greeting", `{"value":"hello"}`, 400, `value (base64)`},
		{"POST", "/v1/kv:txn", `{"compares":[{"revision":"1"}]}`, 400, `mod_revision`},
		{"POST", "/v1/kv:txn", `{"ops":[{"key":"k","value":"hello"}]}`, 400, `ops {key, value (base64),`},
		{"POST", "/v1/kv/greeting", `{}`, 405, `see /openapi.json`},
		{"POST", "/v1/databases", `{`, 400, `{"error":{"code":"INVALID_ARGUMENT"`},
		{
			"POST", "/v1/tables",
			`{"table":"shop.t","columns":[{"name":"a","type":"INT"},{"name":"dt","type":"STRING"}],"partition_keys":["dt"],"buckets":4}`, 200, `"bucket_count":4`,
		},
		{"POST", "/v1/tables/shop.t:rescale", `{"buckets":8}`, 200, `"layout_epoch":"1"`},
		{"POST", "/v1/tables/shop.t/partitions", `{"partitions":[{"dt":"x"}]}`, 200, `"bucket_count":8`},
		{
			"POST", "/v1/tables/shop.t/partitions", `{"partitions":[{"dt":20261130},{"dt":true}]}`, 200,
			`"spec":{"dt":"20261130"}`,
		},
		{"POST", "/v1/tables/shop.t/partitions", `{"partitions":[{"dt":"y"},{"dt":1.5}]}`, 400, `partitions[1].dt is`},
		{"GET", "/v1/tables/shop.t/partitions/x", "", 200, `"name":"x"`},
		{"GET", "/v1/tables/shop.t/partitions/dt=x", "", 200, `"name":"x"`},
		{"GET", "/v1/tables/shop.t/partitions/dt%3Dy", "", 404, "no partition dt=y"},
		{"GET", "/v1/tables/shop.t/partitions/day=x", "", 404, "no partition day=x"},
		{"GET", "/v1/tables/shop.t/layout?names=dt=x", "", 200, `"name":"x"`},
		{
			"POST", "/v1/kv:txn", `{"compares":[{"key":"k","value":""}],"rescale_table":{"table":"shop.t","buckets":2}}`,
			409, `"row":"1"`,
		},
		{
			"POST", "/v1/kv:txn", `{"compares":[{"key":"k","mod_revision":0}],"ops":[{"key":"k","delete_prefix":true}],` +
				`"create_partitions":{"table":"shop.t","partitions":[{"dt":"x"}],"if_not_exists":true}}`, 200, `"bucket_count":8`,
		},
		{"PUT", "/v1/kv/greeting", `{"text":"hello"}`, 200, `"version":"1"`},
		{"GET", "/v1/kv/greeting", "", 200, `"value":"aGVsbG8="`},
		{"GET", "/v1/kv/greeting?text=true", "", 200, `"text":"hello"`},
		{
			"PUT", "/v1/kv/greeting", `{"text":"hello","value":"eA=="}`, 400, `text is set together with value`,
		},
		{"PUT", "/v1/kv/half", `{"value":"djE=","key":"\ud800x"}`, 400, `INVALID_ARGUMENT`},
		{"GET", "/v1/tables/shop.t/layout?names=x", "", 200, `"servers":[]`},
		{"DELETE", "/v1/databases/shop?cascad=true", "", 400, `unknown query parameter \"cascad\"`},
		{"GET", "/v1/watch?from=1", "", 400, `want one of from_revision`},
		{"GET", "/v1/tables/shop.t/partitions?filter%5Bdt%5D=x", "", 200, `"name":"x"`},
		{"GET", "/v1/tables/shop.t/partitions?filter%5Bdt%5D=no", "", 200, `"partitions":[]`},
		{"GET", "/v1/tables/shop.t/partitions?filter=x", "", 400, `NAME[KEY]=VALUE`},
		{"GET", "/v1/tables/shop.t/partitions?filter%5Bdt%5Dx=x", "", 400, `filter[KEY]`},
		{"GET", "/v1/tables/shop.t/partitions?filter%5Bdt=x", "", 400, `filter[KEY]`},
		{"PUT", "/v1/kv/greeting", `{"text":"again","expected_version":"7"}`, 409, `"current":"1"`},
		{"PUT", "/v1/kv/greeting?expected_version=7", `{"text":"again"}`, 400, `in the body`},
		{"PUT", "/v1/kv/greeting", `{"text":"a"}{"text":"b"}`, 400, `more than one JSON document`},
		{"DELETE", "/v1/kv/greeting", `{"expected_version":"7"}`, 400, `does not accept a request body`},
		{"GET", "/v1/databases/shop?consistency.level=CONSISTENCY_LEVEL_STALE", "", 200, `"name":"shop"`},
		{
			"GET", "/v1/databases/shop?consistency.minRevision=1&consistency.level=CONSISTENCY_LEVEL_AT_LEAST", "",
			200, `"name":"shop"`,
		},
		{"GET", "/v1/tables/shop.x", "", 404, `{"error":{"code":"TABLE_NOT_EXIST"`},
		{"PUT", "/v1/kv/a%2Fb/c", `{"value":"djE="}`, 200, `"version":"1"`},
		{"GET", "/v1/kv/a/b/c", "", 200, `"value":"djE="`},
		{"GET", "/v1/cluster", "", 200, `"node_id":"n1"`},
		{"GET", "/v1/databases/%ff%fe", "", 400, `{"error":{"code":"INVALID_ARGUMENT"`},
		{"GET", "/v1/kv?prefix=a%ff", "", 400, `{"error":{"code":"INVALID_ARGUMENT"`},
		{"PUT", "/v1/kv/%ff", `{"value":"djE="}`, 400, `{"error":{"code":"INVALID_ARGUMENT"`},
		{"GET", "/nothing", "", 404, `{"error":{"code":"UNKNOWN_COMMAND"`},
		{"PUT", "/v1/databases", "", 405, `{"error":{"code":"UNKNOWN_COMMAND"`},
		{"POST", "/v1/tables/shop.t", `{"comment":"x"}`, 405, `{"error":{"code":"UNKNOWN_COMMAND"`},
		{"POST", "/v1/tables/shop.t:rescal", `{"buckets":8}`, 405, `{"error":{"code":"UNKNOWN_COMMAND"`},
		{"GET", "//v1/databases", "", 404, `{"error":{"code":"UNKNOWN_COMMAND"`},
		{"PUT", "/v1/kv/two//slashes", `{"value":"djE="}`, 200, `"version":"1"`},
		{"GET", "/v1/kv/two//slashes", "", 200, `"key":"two//slashes"`},
		{"PUT", "/v1/kv/up/../down", `{"value":"djE="}`, 200, `"version":"1"`},
		{"GET", "/v1/kv/up%2F..%2Fdown", "", 200, `"key":"up/../down"`},
		{"DELETE", "/livez", "", 405, `{"error":{"code":"UNKNOWN_COMMAND"`},
		{"POST", "/metrics", "", 405, `{"error":{"code":"UNKNOWN_COMMAND"`},
		{"HEAD", "/readyz", "", 200, ""},
		{"GET", "/debug/pprof/goroutine?debug=1", "", 200, "goroutine profile"},
		{"GET", "/metrics", "", 200, `code="DATABASE_ALREADY_EXIST",method="Catalog/CreateDatabase",node="n1"} 1`},
	} {
		code, text, _ := w.do(tt.method, tt.path, tt.body)
		if code != tt.code || !strings.Contains(squeeze(text), tt.want) {
			t.Errorf("%s %s returned %d %s, want status %d and a body containing %s", tt.method, tt.path, code,
				text, tt.code, tt.want)
		}
		if strings.HasPrefix(text, "{") && !strings.HasSuffix(text, "}\n") {
			t.Errorf("%s %s: no trailing newline: %q", tt.method, tt.path, text)
		}
	}

	if _, _, header := w.do("DELETE", "/livez", ""); header.Get("Allow") != "GET, HEAD" {
		t.Errorf("DELETE /livez returned Allow header %q, want GET and HEAD", header.Get("Allow"))
	}

	code, text, _ := w.do("POST", "/v1/databases", strings.Repeat(" ", gateway.BodyBytes+1))
	if code != http.StatusRequestEntityTooLarge || !strings.Contains(text, "TOO_LARGE") {
		t.Errorf("a body above the limit returned %d %s, want 413 TOO_LARGE", code, text)
	}
}

// A request body that exceeds the limit gets an error response rather than a closed connection.
// This holds whether or not the request has a Content-Length, and regardless of the body's
// contents. No part of the request is executed.
func TestHTTP_LongBodies(t *testing.T) {
	w, _ := newWeb(t)
	text := `{"value":"` + strings.Repeat("A", 8*gateway.BodyBytes) + `"}`
	for name, body := range map[string]io.Reader{
		"with length": strings.NewReader(text), "chunked": io.MultiReader(strings.NewReader(text)),
	} {
		code, response, header := w.send("PUT", "/v1/kv/long", body)
		if code != http.StatusRequestEntityTooLarge || !strings.Contains(response, `"TOO_LARGE"`) ||
			!strings.Contains(response, "4194304") {
			t.Errorf("%s: %d %s", name, code, response)
		}
		if got := header.Get("Content-Type"); got != "application/json" {
			t.Errorf("%s: content type = %q, want application/json", name, got)
		}
	}

	if code, response, _ := w.do("GET", "/v1/kv/long", ""); code != 404 {
		t.Errorf("reading the key after the rejected writes returned %d %s, want 404", code, response)
	}
}

// Python's client writes the whole request before it reads, and a response without a length ends with the connection.
func TestHTTP_OversizedRequestsGetTheirStatus(t *testing.T) {
	w, _ := newWeb(t)
	for _, tt := range []struct {
		headerBytes, bodyBytes int
		want                   string
	}{{100_000, 0, "HTTP/1.1 431 "}, {1, 100_000_000, "HTTP/1.1 413 "}} {
		conn := testkit.Must(net.Dial("tcp", strings.TrimPrefix(w.base, "http://")))(t)
		defer conn.Close()

		const head = "PUT /v1/kv/k HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nX: %s\r\nContent-Length: %d\r\n\r\n"
		testkit.Must(fmt.Fprintf(conn, head, strings.Repeat("x", tt.headerBytes), tt.bodyBytes))(t)
		testkit.Must(conn.Write(make([]byte, tt.bodyBytes)))(t)
		if got, err := io.ReadAll(conn); err != nil || !strings.HasPrefix(string(got), tt.want) {
			t.Errorf("got %q, %v; want %q", got, err, tt.want)
		}
	}
}

func TestHTTP_BodyWithByteOrderMark(t *testing.T) {
	w, _ := newWeb(t)
	const body = `{"value":"YQ=="}`
	for _, saved := range []string{"\ufeff" + body, "\xfe\xff\x00" + strings.Join(strings.Split(body, ""), "\x00")} {
		if code, response, _ := w.do("PUT", "/v1/kv/k", saved); code != http.StatusOK {
			t.Errorf("%q: %d %s", saved, code, response)
		}
	}
}

// squeeze removes the spaces that protojson adds at random.
func squeeze(s string) string {
	return strings.NewReplacer(`": "`, `":"`, `":  `, `":`, `": `, `":`, `, "`, `,"`).Replace(s)
}

// listed reads one page of a list and returns the given field of each row. It fails the
// test unless the page is a single JSON document.
func (w web) listed(path, rows, field string) (values []string, next string) {
	w.t.Helper()
	code, text, header := w.do("GET", path, "")
	page := map[string]any{}
	if err := json.Unmarshal([]byte(text), &page); err != nil || code != 200 ||
		header.Get("Content-Type") != "application/json" {
		w.t.Fatalf("GET %s returned status %d, content type %s and body %.200q (parse error %v), want one JSON document",
			path, code, header.Get("Content-Type"), text, err)
	}
	for _, row := range page[rows].([]any) {
		values = append(values, fmt.Sprint(row.(map[string]any)[field]))
	}
	return values, page["next"].(string)
}

// Every list is returned as a single JSON document, regardless of its length, and can be paginated.
// A row that exists throughout the pagination appears in exactly one page, even if other rows are
// created or dropped concurrently.
func TestHTTP_Lists(t *testing.T) {
	testkit.Slow(t)
	w, _ := newWeb(t)
	post := func(path, body string) {
		t.Helper()
		if code, text, _ := w.do("POST", path, body); code != 200 {
			t.Fatalf("POST %s returned %d %s, want 200", path, code, text)
		}
	}

	for i, name := range []string{"a", "b", "c"} {
		post("/v1/databases", `{"name":"`+name+`"}`)
		post("/v1/tables", `{"table":"a.`+name+`","columns":[{"name":"dt","type":"STRING"}],"partition_keys":["dt"]}`)
		if code, text, _ := w.do("PUT", fmt.Sprintf("/v1/servers/%d", 9+i),
			`{"directory_id":"`+name+`","listeners":["h:1"],"ttl_ms":"60000"}`); code != 200 {
			t.Fatalf("registering a server returned %d %s, want 200", code, text)
		}
		if code, text, _ := w.do("PUT", "/v1/kv/"+name, `{"value":"`+strings.Repeat("A", 690_000)+`"}`); code != 200 {
			t.Fatalf("writing a key returned %d %s, want 200", code, text)
		}
	}

	w.do("PUT", "/v1/kv/d", `{"value":"djE="}`)
	var specs, names []string
	for i := range 2000 {
		names = append(names, fmt.Sprintf("%04d-%s", i, strings.Repeat("x", 40)))
		specs = append(specs, `{"dt":"`+names[i]+`"}`)
	}

	post("/v1/tables/a.a/partitions", `{"partitions":[`+strings.Join(specs, ",")+`]}`)
	if got, next := w.listed("/v1/tables/a.a/partitions", "partitions", "name"); !slices.Equal(got, names) || next != "" {
		t.Errorf("got %d partitions and next = %q, want 2000 partitions and no next page", len(got), next)
	}

	for _, tt := range []struct{ path, from, limit, rows, field, want string }{
		{"/v1/databases?", "", "2", "databases", "name", "[a b] [c]"},
		{"/v1/tables?", "", "2", "tables", "path", "[a.a a.b] [a.c]"},
		{"/v1/tables?database=a&", "", "2", "tables", "path", "[a.a a.b] [a.c]"},
		{"/v1/servers?", "", "2", "servers", "server_id", "[9 10] [11]"},
		{"/v1/kv?keys_only=true&", "", "2", "key_values", "key", "[a b] [c d]"},
		{"/v1/kv?", "", "0", "key_values", "key", "[a b c] [d]"}, // a page is also limited by size
		{"/v1/tables/a.a/partitions?", "1997", "2", "partitions", "name", fmt.Sprint(names[1997:1999], names[1999:])},
		{"/v1/tables/a.a/snapshots?", "1997", "2", "partitions", "partition", fmt.Sprint(names[1997:1999], names[1999:])},
	} {
		page := func(from string) ([]string, string) {
			return w.listed(tt.path+"limit="+tt.limit+"&from="+url.QueryEscape(from), tt.rows, tt.field)
		}
		first, next := page(tt.from)
		second, end := page(next)
		if got := fmt.Sprint(first, second); got != tt.want || end != "" {
			t.Errorf("%s: pages = %s with final next field %q, want %s and an empty next field", tt.path, got, end, tt.want)
		}
	}

	_, next := w.listed("/v1/tables/a.a/partitions?limit=100", "partitions", "name")
	post("/v1/tables/a.a/partitions:drop", `{"partitions":[`+specs[5]+`,`+specs[100]+`]}`)
	post("/v1/tables/a.a/partitions", `{"partitions":[{"dt":"0000"}]}`)
	if got, _ := w.listed("/v1/tables/a.a/partitions?limit=2&from="+next, "partitions",
		"name"); !slices.Equal(got, names[101:103]) {
		t.Errorf("list after creating and dropping partitions = %v, want %v", got, names[101:103])
	}
	if code, text, _ := w.do("GET", "/v1/servers?from=x", ""); code != 400 || !strings.Contains(text, `from is \"x\"`) {
		t.Errorf("an invalid from parameter returned %d %s, want 400", code, text)
	}

	req := testkit.Must(http.NewRequestWithContext(t.Context(), "GET", w.base+"/v1/tables/a.a/partitions", nil))(t)
	req.Header.Set("Accept", "text/plain, application/x-ndjson; q=0.9")
	res := testkit.Must(http.DefaultClient.Do(req))(t)
	defer res.Body.Close() // the body is fully read

	text := testkit.Must(io.ReadAll(res.Body))(t)
	checkResponse(t, "GET", req.URL.Path, res.StatusCode, res.Header, text)
	if strings.Count(string(text), "\n") < 2 || res.Header.Get("Content-Type") != gateway.NDJSONType {
		t.Errorf("NDJSON list has content type %s and %d lines, want NDJSON with at least 2 lines",
			res.Header.Get("Content-Type"), strings.Count(string(text), "\n"))
	}
}

// A stream is one JSON document per line, and an error is the last line.
func TestHTTP_Streams(t *testing.T) {
	w, _ := newWeb(t)
	for _, name := range []string{"a", "b"} {
		w.do("POST", "/v1/databases", `{"name":"`+name+`"}`)
	}

	_, cluster, _ := w.do("GET", "/v1/cluster", "")
	var status struct{ Header struct{ Revision string } }
	if err := json.Unmarshal([]byte(cluster), &status); err != nil {
		t.Fatal(err)
	}

	code, text, header := w.do("GET",
		"/v1/watch?snapshot=true&filter.kinds=OBJECT_KIND_DATABASE&until_revision="+status.Header.Revision, "")
	if lines := strings.Split(strings.TrimSpace(text),
		"\n"); code != 200 || header.Get("Content-Type") != gateway.NDJSONType ||
		len(lines) != 3 || !strings.Contains(lines[0], "hello") ||
		!strings.Contains(lines[2], "bookmark") {
		t.Errorf("watch returned %d %s, want 3 NDJSON lines from a hello to a bookmark", code, text)
	}

	code, text, _ = w.do("GET", "/v1/tables/a.b/partitions", "")
	if code != 404 || !strings.HasPrefix(text, `{"error":{"code":"TABLE_NOT_EXIST"`) {
		t.Errorf("listing a missing table returned %d %s, want 404 TABLE_NOT_EXIST", code, text)
	}
}

// An HTTP stream stays open until the client closes it.
func TestHTTP_WatchStaysOpen(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.NewNode(t, nil)
		network := memnet.New()
		l := testkit.Must(network.Host("n1").Listen("n1:7501"))(t)
		go func() { _ = s.Srv.Front.Serve(l) }() // returns when the server closes
		c := testkit.Must(network.Host("client").Dial(t.Context(), "n1:7501"))(t)
		defer c.Close()

		testkit.Must(io.WriteString(c, "GET /v1/watch HTTP/1.1\r\nHost: n1\r\n\r\n"))(t)
		r := bufio.NewReader(c)
		until := func(text string) {
			t.Helper()
			for !strings.Contains(testkit.Must(r.ReadString('\n'))(t), text) { // the loop only waits
			}
		}

		until("hello")
		time.Sleep(2 * gateway.BodyTimeout)
		testkit.Must(s.Catalog.CreateDatabase(s.Ctx(), &pb.CreateDatabaseRequest{Name: "late"}))(t)
		until("late")
	})
}

// Over HTTP, rows are plain JSON objects, and numbers keep their full precision.
func TestHTTP_Route(t *testing.T) {
	w, _ := newWeb(t)
	w.do("POST", "/v1/databases", `{"name":"shop"}`)
	w.do(
		"POST",
		"/v1/tables",
		`{"table":"shop.t","columns":[{"name":"id","type":"BIGINT"},{"name":"x","type":"STRING"}],"primary_key":["id"],"buckets":1000}`,
	)
	for _, tt := range []struct{ body, want string }{
		{`{"rows":[{"id":9007199254740993}],"explain":true}`, `"key":"8180808080808010"`},
		{`{"rows":[{"id":9007199254740992}],"explain":true}`, `"key":"8080808080808010"`},
		{`{"rows":[ { "id" : 1, "x" : "a\u00e9" } ]}`, `"outcomes":[{"route":{"partition":"","bucket":`},
		{`{"rows":[{"id":1,"x":"\ud800"},{"id":1}]}`, `an unpaired surrogate"}},{"route":`},
		{
			`{"rows":["{\"id\":1}",null,7]}`,
			`"outcomes":[{"error":{"code":"INVALID_ARGUMENT","message":"invalid row: expected a JSON object"}},`,
		},
		{`{"rows":[{"id":1}],"row":1}`, `unknown field`},
		{`{"rows":{"id":1}}`, `rows is {\"id\":1}, must be a list of JSON objects`},
		{"{\"rows\":[{\"id\":1,\"x\":\"\xff\"}]}", `not valid UTF-8`},
		{`{"rows":null}`, `rows is empty`},
		{``, `rows is empty`},
	} {
		_, text, _ := w.do("POST", "/v1/tables/shop.t:route", tt.body)
		text = strings.ReplaceAll(squeeze(text), "}, {", "},{")
		if !strings.Contains(text, tt.want) {
			t.Errorf("request %s returned %s, want it to contain %s", tt.body, text, tt.want)
		}
	}
}

func TestHTTP_InterruptedWriteIsUnknown(t *testing.T) {
	testkit.Slow(t)
	inBubble(t, func(t *testing.T) {
		leader, follower := testserver.SlowCluster(t)
		check := func(ctx context.Context, s *testserver.Node, method, path, body, limit string) {
			t.Helper()
			r := httptest.NewRequestWithContext(ctx, method, "http://127.0.0.1"+path, strings.NewReader(body))
			r.Header.Set("Grpc-Timeout", limit)
			w := serveHTTP(s, r)
			if unknown := strings.Contains(w.Body.String(), `"code":"OUTCOME_UNKNOWN"`); unknown != (method != "GET") {
				t.Errorf("%s %s on node %s returned %d %s, want OUTCOME_UNKNOWN for writes only", method, path,
					s.ID, w.Code, w.Body)
			}
		}

		for _, s := range []*testserver.Node{leader, follower} {
			check(t.Context(), s, "PUT", "/v1/kv/k", "{}", "100m")
			check(t.Context(), s, "DELETE", "/v1/kv/k", "", "100m")
			check(t.Context(), s, "POST", "/v1/clients", "{}", "100m")
			check(t.Context(), s, "GET", "/v1/kv/k", "", "100m")
		}

		check(t.Context(), leader, "POST", "/v1/tables/shop.orders:route",
			`{"rows":[{"a":1,"dt":"x"}],"create_partitions":true,"consistency":{"level":"CONSISTENCY_LEVEL_STALE"}}`, "100m")
		check(t.Context(), leader, "DELETE", "/v1/cluster/members/"+follower.ID, "", "100m")

		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(50*time.Millisecond, cancel)
		check(ctx, leader, "PUT", "/v1/kv/canceled", "{}", "")
	})
}

func TestHTTP_RejectsConditionalHeadersOnWrites(t *testing.T) {
	w, _ := newWeb(t)
	w.do(http.MethodPut, "/v1/kv/k", `{"value":"b2xk"}`)

	for _, header := range []string{"If-Match", "If-None-Match", "If-Unmodified-Since"} {
		for method, want := range map[string]int{http.MethodPut: 400, http.MethodDelete: 400, http.MethodGet: 200} {
			req := testkit.Must(http.NewRequestWithContext(t.Context(), method, w.base+"/v1/kv/k", strings.NewReader("{}")))(t)
			req.Header.Set(header, `"7"`)
			res := testkit.Must(http.DefaultClient.Do(req))(t)
			res.Body.Close()
			if res.StatusCode != want {
				t.Errorf("%s with %s has the status %d, want %d", method, header, res.StatusCode, want)
			}
		}
	}
	if _, body, _ := w.do(http.MethodGet, "/v1/kv/k", ""); !strings.Contains(body, "b2xk") {
		t.Errorf("the key has changed: %s", body)
	}
}
