package cli

import (
	"encoding/json"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/tablet"
)

// getTable returns both parts of the JSON output of 'stave table get'. The size is nil if it is not available.
func (r runner) getTable(t testing.TB, args ...string) (*pb.TableResponse, *pb.TableSizeResponse) {
	t.Helper()
	fields := decode[map[string]json.RawMessage](t, r.must(t, append([]string{"table", "get", "-o", "json"}, args...)...))

	var size *pb.TableSizeResponse
	if text, ok := fields["size"]; ok {
		size = message[pb.TableSizeResponse](t, string(text))
		delete(fields, "size")
	}
	return message[pb.TableResponse](t, string(testkit.Must(json.Marshal(fields))(t))), size
}

// awaitLines repeats a command until each pattern matches a whole line of its output, with single spaces between cells.
func (r runner) awaitLines(t *testing.T, line string, patterns ...string) {
	t.Helper()
	testkit.AwaitState(t, "stave "+line+" to print "+strings.Join(patterns, "; "), func() (bool, string) {
		out := regexp.MustCompile(` +`).ReplaceAllString(r.must(t, words(t, line)...), " ")
		for _, pattern := range patterns {
			if !regexp.MustCompile(`(?m)^` + pattern + `$`).MatchString(out) {
				return false, out
			}
		}
		return true, out
	})
}

// sizedStore has the size of each bucket by partition name. A negative size is unknown.
type sizedStore struct {
	tablet.SharedStore
	tablet.ClaimDirectory
	sizes map[string][]int64
}

func (s sizedStore) Size(r tablet.Replica) (int64, bool) {
	bytes := s.sizes[r.Partition][r.Bucket.Bucket]
	return bytes, bytes >= 0
}

func TestSizes_AreShown(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	r, d := newDev(t, 3)
	store := sizedStore{ClaimDirectory: tablet.ClaimDirectory(t.TempDir()), sizes: map[string][]int64{
		"empty": {0, 0}, "large": {4 << 20, 4 << 20}, "partial": {1536, -1},
	}}
	server := testkit.Must(tablet.Start(t.Context(), r.newClient(t), tablet.Config{
		ID: 1, Addr: "tablet.example:9123", Store: store, TTL: 3 * time.Second, DrainTimeout: time.Millisecond,
		Logger: slog.New(slog.DiscardHandler),
	}))(t)
	t.Cleanup(func() { _ = server.Close() }) // no other server can take its buckets

	r.must(t, "database", "create", "shop")
	r.must(t, words(t, "table create shop.t --column 'id INT' --column 'p STRING' --partition-key p --bucket-key id "+
		"--buckets 2 --target-bucket-size 1MiB")...)
	r.must(t, words(t, "partition create shop.t p=empty --and p=large --and p=partial")...)

	r.awaitLines(t, "partition list shop.t", "p=empty .* 0 B", "p=large .* 8 MiB", "p=partial .* unknown")
	r.awaitLines(t, "bucket list shop.t",
		"shop.t empty 0 healthy .* 0 B", "shop.t partial 0 healthy .* 1.5 KiB", "shop.t partial 1 healthy .* unknown")

	const advice = "shop.t p=large has 8 MiB in 2 buckets, and the target is 1 MiB per bucket; .*"
	for _, consistency := range []string{"linearizable", "stale"} {
		r.awaitLines(t, "table get shop.t --consistency "+consistency,
			"size 8 MiB in 5 buckets, the largest has 4 MiB; the size of 1 more bucket is unknown",
			`target bucket size 1 MiB \(advice only\)`, "decision shop.t keeps 2 buckets .*", "advice "+advice)
	}
	for _, endpoint := range d.Endpoints { // followers request the advice from the leader
		r.awaitLines(t, "health --endpoints "+endpoint, "healthy: .*", "advice BUCKET_SIZE: "+advice)
	}

	if _, size := r.getTable(t, "shop.t"); size.GetUnknownBuckets() != 1 || len(size.GetAdvice()) != 1 {
		t.Errorf("size = %v, want 1 unknown bucket and 1 piece of advice", size)
	}

	sizes := message[pb.ListPartitionsResponse](t, r.must(t, "partition", "list", "shop.t", "-o", "json")).GetSizes()
	if len(sizes) != 3 || sizes[0].Bytes == nil || sizes[1].GetBytes() != 8<<20 || sizes[2].Bytes != nil {
		t.Errorf("sizes of the partitions = %v, want 0, 8 MiB and unset", sizes)
	}

	buckets := message[pb.ListBucketsResponse](t, r.must(t, "bucket", "list", "shop.t", "-o", "json")).GetBuckets()
	if buckets[4].GetSizeBytes() != 1536 || buckets[5].SizeBytes != nil {
		t.Errorf("buckets = %v, want the last sizes to be 1536 and unset", buckets)
	}
}

func TestSizes_AreUnknownWithoutLeader(t *testing.T) {
	t.Parallel()
	r, d := newDev(t, 2)
	r.must(t, "database", "create", "shop")
	r.must(t, words(t, "table create shop.t --column 'p STRING' --partition-key p --target-bucket-size 1MiB")...)
	r.must(t, "partition", "create", "shop.t", "p=a")
	if err := d.AwaitReads(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := d.Nodes[1].Close(); err != nil {
		t.Fatal(err)
	}
	d.Nodes[1] = nil

	r.endpoints = d.Endpoints[:1]
	testkit.AwaitState(t, "no size", func() (bool, string) {
		table, size := r.getTable(t, "shop.t", "--consistency", "stale")
		return size == nil, table.String()
	})
	r.awaitLines(t, "table get shop.t --consistency stale", "size "+command.UnknownSize, "target bucket size 1 MiB .*")
	r.awaitLines(t, "partition list shop.t --consistency stale", "p=a .* "+command.UnknownSize)
}
