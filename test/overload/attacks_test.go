package overload

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/wire"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testwire"
)

// attack describes one kind of abusive load. An attack starts attempts at a fixed rate, limits the
// number of concurrent attempts, and cancels each attempt after a fixed time. The rates are low, so
// that the attackers leave most of the CPU to the nodes.
type attack struct {
	name       string
	permission catalog.Permission
	rate       float64
	parallel   int
	hold       time.Duration
	attempt    attempt
}

// attempt makes the i-th request of an attack.
type attempt func(ctx context.Context, a *attacker, i int) error

// attacker holds the principal of an attack and that principal's connections to the target node.
type attacker struct {
	*principal
	*identity
	tally
	target       *node
	host         host
	conns        [4]*grpc.ClientConn
	http1, http2 *http.Transport
}

const (
	large = 4_000_000 // bytes, just below the message size limit
	held  = outcome("held")

	preface      = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00" // with empty SETTINGS
	windowUpdate = "\x00\x00\x04\x08\x00\x00\x00\x00\x00\x00\x00\x00\x01"
)

func attacks() []attack {
	var none catalog.Permission
	reader := everywhere(catalog.Reader)
	writer := everywhere(catalog.Writer)
	tablet := everywhere(catalog.Tablet)
	waiting := &pb.StatusRequest{
		Consistency: &pb.Consistency{Level: pb.ConsistencyLevel_CONSISTENCY_LEVEL_AT_LEAST, MinRevision: 1 << 60},
	}

	waiting.ProtoReflect().SetUnknown(protowire.AppendBytes(protowire.AppendTag(nil, 1000, protowire.BytesType),
		make([]byte, large)))
	message := append(binary.BigEndian.AppendUint32([]byte{0}, large), make([]byte, large)...)
	body := []byte(`{"rows":["` + strings.Repeat("x", large) + `"]}`)
	const s, m = time.Second, time.Minute
	return []attack{
		{"partitions", catalog.Permission{Role: catalog.Writer, Database: "wide"}, 0.2, 2, m, createPartitions},
		{"tables", catalog.Permission{Role: catalog.Admin, Database: "wide"}, 2, 1, m, churnTable()},
		{"anonymous", none, 20, 64, 10 * s, call(pb.Catalog_CreatePartitions_FullMethodName, nestedStruct())},
		{"nested", none, 10, 64, 10 * s, call(pb.Catalog_CreatePartitions_FullMethodName, nestedStruct())},
		{"results", reader, 0.5, 2, m, cancelWrites},
		{"waiting", none, 15, 270, m, call(pb.Cluster_Status_FullMethodName, waiting)},
		{"isr", tablet, 1, 4, m, adjustISR},
		{
			"watches", reader, 400, 21_000, 5 * m,
			unread(pb.Watch_Watch_FullMethodName, &pb.WatchRequest{Filter: &pb.WatchFilter{Database: "data"}}),
		},
		{"connections", reader, 100, 7000, 5 * m, holdConnection("h2")},
		{"http-connections", reader, 100, 7000, 5 * m, holdConnection("http/1.1")},
		{"overwrite", writer, 50, 4, 10 * s, overwrite},
		{"incomplete", reader, 10, 1000, m, incompleteMessage(message[:large])},
		{"incomplete-many", reader, 150, 4000, m, incompleteMessage(message[:64<<10])},
		{"unread-list", reader, 20, 1000, m, unread(pb.KV_List_FullMethodName, &pb.ListRequest{Prefix: "blob/"})},
		{
			"unread-layout", reader, 5, 500, 2 * m,
			unread(pb.Catalog_GetLayout_FullMethodName, &pb.GetLayoutRequest{Table: "data.t", Names: partitionNames()}),
		},
		{"unread-watch", reader, 20, 1000, m, unread(pb.Watch_Watch_FullMethodName, &pb.WatchRequest{BeforeValues: true})},
		{"unread-watches", reader, 0.1, 50, m, manyWatches(&pb.WatchRequest{Snapshot: true})},
		{"replay", reader, 0.05, 2, 10 * s, manyWatches(&pb.WatchRequest{FromRevision: new(uint64(1)), BeforeValues: true})},
		{"layouts", reader, 0.05, 1, m, burstOfLayouts},
		{"unread-snapshot", reader, 5, 500, 2 * m, unread(pb.Watch_Watch_FullMethodName, &pb.WatchRequest{Snapshot: true})},
		{"unread-export", reader, 5, 500, 2 * m, unread(pb.Catalog_Export_FullMethodName, &pb.ExportRequest{})},
		{"unread-feed", tablet, 2, 200, 2 * m, unreadFeed},
		{"http-unread", reader, 4, 500, 2 * m, unreadHTTP("/v1/kv?prefix=blob/", "/v1/export", "/v1/watch?snapshot=true",
			"/v1/tables/data.t/layout?names="+strings.Join(partitionNames(), "&names="))},
		{"http-body", reader, 2, 64, m, postHTTP(body, len(body))},
		{"http-incomplete", reader, 5, 500, m, postHTTP(body[:large], len(body))},
		{"pin", writer, 20, 200, 5 * m, pinStates},
	}
}

func (a *attacker) conn(i int) *grpc.ClientConn { return a.conns[i%len(a.conns)] }

func call(method string, req proto.Message) attempt {
	return func(ctx context.Context, a *attacker, i int) error {
		return a.conn(i).Invoke(ctx, method, req, &emptypb.Empty{})
	}
}

// nestedStruct returns an encoded CreatePartitionsRequest of 1 MB, nested 260,000 messages deep.
func nestedStruct() proto.Message {
	var reversed []byte
	wrap := func(field protowire.Number) {
		header := protowire.AppendVarint(protowire.AppendTag(nil, field, protowire.BytesType), uint64(len(reversed)))
		slices.Reverse(header)
		reversed = append(reversed, header...)
	}

	for range 260_000 / 3 {
		wrap(5) // Value.struct_value
		wrap(2) // the value of a map entry
		wrap(1) // Struct.fields
	}

	wrap(4) // CreatePartitionsRequest.partitions
	slices.Reverse(reversed)
	m := &emptypb.Empty{}
	m.ProtoReflect().SetUnknown(reversed)
	return m
}

// commands sends n commands in one message. It counts each outcome, and returns the last outcome.
func (a *attacker) commands(ctx context.Context, client uint64, n int, command func(int) *pb.Command) error {
	req := &pb.CommandsRequest{ClientId: client}
	for j := range n {
		req.Commands = append(req.Commands, &pb.SequencedCommand{Sequence: uint64(j + 1), Command: command(j)})
	}

	stream, err := pb.NewClusterClient(a.conn(0)).Commands(ctx)
	if err != nil {
		return err
	}

	stream.Send(req) // the next Recv reports the error
	for {
		res, err := stream.Recv()
		if err != nil {
			return err
		}

		for _, o := range res.GetOutcomes() {
			var err error
			code := catalog.Code(o.GetResult().GetRejection().GetDetail().GetCode())
			if o.GetError() != nil {
				err = api.ErrorFromProto(o.GetError())
			} else if code != catalog.Done {
				err = code
			}
			n--
			if n == 0 {
				return err
			}
			a.add(err)
		}
	}
}

func createPartitions(ctx context.Context, a *attacker, i int) error {
	return a.commands(ctx, 0, 256, func(j int) *pb.Command {
		req := &pb.CreatePartitionsRequest{Table: "wide.t"}
		for k := range 16 {
			spec, _ := structpb.NewStruct(map[string]any{"p": fmt.Sprint((i*256+j)*16 + k)})
			req.Partitions = append(req.Partitions, spec)
		}
		return testwire.Command(req)
	})
}

// churnTable creates and drops a table with 200 columns of 3.8 KB types.
func churnTable() attempt {
	var fields []string
	for i := range 36 {
		fields = append(fields, fmt.Sprintf("f%098d INT", i))
	}

	create := catalog.CreateTable{Table: "wide.churn"}
	for i := range 200 {
		create.Columns = append(create.Columns, catalog.NewColumn{
			Name: fmt.Sprint("c", i), Type: datatype.Type("ROW<" + strings.Join(fields, ", ") + ">"),
		})
	}

	req, _ := wire.RequestFromCommand(create)
	return func(ctx context.Context, a *attacker, i int) error {
		if err := call(pb.Catalog_CreateTable_FullMethodName, req)(ctx, a, i); err != nil {
			return err
		}
		return call(pb.Catalog_DropTable_FullMethodName, &pb.DropTableRequest{Table: create.Table})(ctx, a, i)
	}
}

// cancelWrites registers a client and leaves a full window of results unacknowledged.
func cancelWrites(ctx context.Context, a *attacker, i int) error {
	res, err := pb.NewClusterClient(a.conn(i)).RegisterClient(ctx, &pb.RegisterClientRequest{})
	if err != nil {
		return err
	}
	return a.commands(ctx, res.GetClientId(), syscmd.ClientWindow, func(int) *pb.Command {
		return testwire.Command(&pb.CancelWriteRequest{})
	})
}

func adjustISR(ctx context.Context, a *attacker, i int) error {
	change := proto.CloneOf(a.Led)
	for id := range int32(230_000) {
		change.Isr = append(change.Isr, id)
	}
	req := &pb.AdjustISRRequest{
		ServerId: int32(a.Lease.ID), Incarnation: uint64(a.Lease.Incarnation), Changes: []*pb.ISRChange{change},
	}
	res, err := pb.NewPlacementClient(a.conn(i)).AdjustISR(ctx, req)
	if codes := res.GetResult().GetBucketCodes(); len(codes) > 0 && codes[0] != 0 {
		return catalog.Code(codes[0])
	}
	return err
}

// overwrite writes a 50 KB key 600 times, then deletes it.
func overwrite(ctx context.Context, a *attacker, i int) (err error) {
	kv := pb.NewKVClient(a.conn(i))
	if i%601 == 600 {
		_, err = kv.Delete(ctx, &pb.DeleteRequest{Key: "overwritten", IfExists: true})
	} else {
		_, err = kv.Put(ctx, &pb.PutRequest{Key: "overwritten", Value: bytes.Repeat([]byte{byte(i)}, 50_000)})
	}
	return err
}

// pinStates repeatedly overwrites large values and reads list responses slowly, so that each list
// call keeps a different version of the state in memory.
func pinStates(ctx context.Context, a *attacker, i int) error {
	kv := pb.NewKVClient(a.conn(i))
	if i%41 != 0 {
		_, err := kv.Put(ctx, &pb.PutRequest{
			Key: fmt.Sprint("blob/", i%blobs), Value: bytes.Repeat([]byte{byte(i / blobs)}, blobBytes),
		})
		return err
	}

	stream, err := kv.List(ctx, &pb.ListRequest{Prefix: "blob/"})
	for err == nil && platform.Sleep(ctx, 3*time.Second) == nil {
		if _, err = stream.Recv(); err == io.EOF {
			return nil
		}
	}
	return cmp.Or[error](err, held)
}

// unread starts a call and never reads its response.
func unread(method string, req proto.Message) attempt {
	return func(ctx context.Context, a *attacker, i int) error {
		stream, err := a.conn(i).NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, method)
		if err != nil {
			return err
		}
		stream.SendMsg(req) // the next RecvMsg reports the error
		if header, _ := stream.Header(); header == nil {
			return stream.RecvMsg(&emptypb.Empty{})
		}
		<-ctx.Done()
		return held
	}
}

// manyWatches starts a burst of watches on one connection, and never reads them.
func manyWatches(start *pb.WatchRequest) attempt {
	return func(ctx context.Context, a *attacker, i int) error {
		watches := make([]pb.Watch_WatchClient, 1024)
		for j := range watches {
			var err error
			watches[j], err = pb.NewWatchClient(a.conn(i)).Watch(ctx, start)
			if err != nil {
				return err
			}
		}

		if header, _ := watches[0].Header(); header == nil {
			_, err := watches[0].Recv()
			return err
		}

		<-ctx.Done()
		return held
	}
}

// burstOfLayouts requests the layout of a large partition many times at once.
func burstOfLayouts(ctx context.Context, a *attacker, _ int) error {
	get := call(pb.Catalog_GetLayout_FullMethodName, &pb.GetLayoutRequest{Table: "data.t", Names: partitionNames()[:1]})
	errs := make([]error, 1000)
	var calls sync.WaitGroup
	for i := range errs {
		calls.Go(func() { errs[i] = get(ctx, a, i) })
	}
	calls.Wait()
	return cmp.Or(errs...)
}

func unreadFeed(ctx context.Context, a *attacker, i int) error {
	return unread(pb.Placement_Feed_FullMethodName, &pb.FeedRequest{
		ServerId: int32(a.Lease.ID), Incarnation: uint64(a.Lease.Incarnation),
	})(ctx, a, i)
}

// holdConnection keeps an idle connection open. It connects to the API port if protocol is "h2",
// and to the HTTP port for any other value.
func holdConnection(protocol string) attempt {
	return func(ctx context.Context, a *attacker, _ int) error {
		addr := a.target.http
		hello := ""
		ping := "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"
		if protocol == "h2" {
			addr = a.target.api
			hello = preface
			ping = windowUpdate
		}

		cfg := a.tls.Clone()
		// Use X25519, because it has the cheapest handshake.
		cfg.NextProtos = []string{protocol}
		cfg.CurvePreferences = []tls.CurveID{tls.X25519}
		conn, err := (&tls.Dialer{NetDialer: a.host.dialer(), Config: cfg}).DialContext(ctx, "tcp", addr)
		if err != nil {
			return err
		}
		defer conn.Close()

		for _, err = io.WriteString(conn, hello+ping); err == nil && platform.Sleep(ctx, 9*time.Second) == nil; {
			_, err = io.WriteString(conn, ping)
		}
		return cmp.Or[error](err, held)
	}
}

// post sends a POST request that declares the given content length and then sends the data. If the
// data is shorter than the declared length, post waits for the node to time out.
func post(ctx context.Context, t *http.Transport, url, contentType string, data []byte, size int) error {
	rest, w := io.Pipe()
	context.AfterFunc(ctx, func() { w.Close() })
	req, _ := http.NewRequestWithContext(ctx, "POST", url, struct {
		io.Reader
		io.Closer
	}{io.LimitReader(io.MultiReader(bytes.NewReader(data), rest), int64(size)), rest})

	req.ContentLength = int64(size)
	req.Header.Set("Content-Type", contentType)
	res, err := t.RoundTrip(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()

	if code := res.Header.Get("Grpc-Status"); code != "" {
		return outcome("GRPC_" + code)
	}
	return outcome(fmt.Sprint("HTTP_", res.StatusCode))
}

func incompleteMessage(prefix []byte) attempt {
	return func(ctx context.Context, a *attacker, _ int) error {
		return post(ctx, a.http2, "https://"+a.target.api+pb.KV_Get_FullMethodName, "application/grpc", prefix, 5+large)
	}
}

func postHTTP(data []byte, size int) attempt {
	return func(ctx context.Context, a *attacker, _ int) error {
		return post(ctx, a.http1, "https://"+a.target.http+"/v1/tables/data.t:route", "application/json", data, size)
	}
}

func unreadHTTP(paths ...string) attempt {
	return func(ctx context.Context, a *attacker, i int) error {
		return a.get(ctx, a.target, paths[i%len(paths)], stalled(ctx.Done()))
	}
}

// stalled is a writer that blocks until the channel is closed.
type stalled <-chan struct{}

func (s stalled) Write([]byte) (int, error) { <-s; return 0, held }
