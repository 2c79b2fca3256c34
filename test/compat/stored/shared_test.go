package stored

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/examples/sharedlog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

func TestMain(m *testing.M) {
	testkit.SpeedUp()
	m.Run()
}

// sharedWant describes an archive with a node, the shared storage of examples/sharedlog, and a lake.
type sharedWant struct {
	// Values has the value of each key, and Tiered is how many of them are in the lake.
	Values []string
	Tiered int
}

const (
	sharedTable = "shop.orders"
	bucketsDir  = "buckets"
	lakeDir     = "lake"
)

func sharedRow(key int) []routing.Value {
	return []routing.Value{routing.Int(int32(key)), routing.String(fmt.Sprint("p", key%2))}
}

// serveBuckets runs examples/sharedlog on the shared storage of an archive until the test has finished.
func serveBuckets(t *testing.T, node *stave.Server, dir string) {
	listener := testkit.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	buckets := filepath.Join(dir, bucketsDir)

	ctx, cancel := context.WithCancel(context.Background())
	stopped := make(chan error, 1)
	go func() {
		stopped <- sharedlog.Serve(ctx, node.Client(), tablet.Config{TTL: time.Minute}, buckets, listener)
	}()
	t.Cleanup(func() {
		cancel()
		testkit.NoError(t, <-stopped)
	})
}

// tier runs examples/tiering until the lake of an archive has all rows, and returns its output.
func tier(t *testing.T, node *stave.Server, dir string) string {
	cmd := exec.CommandContext(t.Context(), "go", "run", "-buildvcs=false", ".",
		"--endpoints", node.APIAddr(), "--lake", filepath.Join(dir, lakeDir), "--every", "0")
	cmd.Dir = filepath.Join(Root(t), "examples", "tiering")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("tiering: %v\n%s", err, out)
	}
	return string(out)
}

func TestRecord_Shared(t *testing.T) {
	testkit.Slow(t) // builds examples/tiering
	Record(t, "shared", func(dir string) {
		t.Run("write", func(t *testing.T) { // its servers stop before the files are archived
			node := startNode(t, filepath.Join(dir, "node"))
			serveBuckets(t, node, dir)

			ctx := testkit.Context(t)
			testkit.NoError(t, node.Client().CreateDatabase(ctx, "shop"))
			testkit.NoError(t, node.Client().CreateTable(ctx, sharedTable, client.TableSpec{
				Columns:    []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: "part", Type: "STRING"}},
				PrimaryKey: []string{"id", "part"}, PartitionKeys: []string{"part"}, Buckets: 2,
			}))
			router := testkit.Must(node.Client().OpenRouter(ctx, sharedTable))(t)
			defer router.Close()

			want := sharedWant{Tiered: 20}
			for key := range 33 {
				if key == want.Tiered {
					tier(t, node, dir)
				}
				want.Values = append(want.Values, fmt.Sprint("value ", key))
				rows := [][]routing.Value{sharedRow(key)}
				testkit.NoError(t, sharedlog.Put(t.Context(), router, rows, [][]byte{[]byte(want.Values[key])}))
			}
			WriteWant(t, dir, want)
		})
	})
}

func TestStored_Shared(t *testing.T) {
	Each(t, "shared", func(t *testing.T, dir string) {
		want := ReadWant[sharedWant](t, dir)
		claims := listClaims(t, dir)
		checkOtherClusterIsRejected(t, dir)

		node := startNode(t, filepath.Join(dir, "node"))
		serveBuckets(t, node, dir)
		router := testkit.Must(node.Client().OpenRouter(t.Context(), sharedTable))(t)
		defer router.Close()

		for key, value := range want.Values {
			got, err := sharedlog.Get(testkit.Context(t), router, sharedRow(key))
			if string(got) != value {
				t.Errorf("Get(%d) = %q, %v, want %q", key, got, err, value)
			}
		}

		// A record under a new name would mean that the recorded one was not found.
		if diff := cmp.Diff(claims, listClaims(t, dir)); diff != "" {
			t.Errorf("claims (-want +got):\n%s", diff)
		}
	})
}

// The lake must get one more snapshot, with exactly the rows that follow the checkpoint of examples/tiering.
func TestStored_Lake(t *testing.T) {
	testkit.Slow(t) // builds another module
	Each(t, "shared", func(t *testing.T, dir string) {
		want := ReadWant[sharedWant](t, dir)
		node := startNode(t, filepath.Join(dir, "node"))
		serveBuckets(t, node, dir)

		testkit.Must(pb.NewClusterClient(node.Client()).FinalizeUpgrade(t.Context(), &pb.FinalizeUpgradeRequest{}))(t)
		output := tier(t, node, dir)
		line := fmt.Sprintf("snapshot 2: %d rows from", len(want.Values)-want.Tiered)
		if !strings.Contains(output, line) || strings.Count(output, "snapshot") != 1 {
			t.Errorf("tiering has printed %q, want only a line with %q", output, line)
		}
	})
}

func listClaims(t *testing.T, dir string) (names []string) {
	claims := os.DirFS(filepath.Join(dir, bucketsDir, "claims"))
	testkit.NoError(t, fs.WalkDir(claims, ".", func(name string, _ fs.DirEntry, err error) error {
		if isTemporary := strings.Contains(name, "."); !isTemporary {
			names = append(names, name)
		}
		return err
	}))
	return names
}

func checkOtherClusterIsRejected(t *testing.T, dir string) {
	store := struct {
		tablet.SharedStore
		tablet.ClaimDirectory
	}{ClaimDirectory: tablet.ClaimDirectory(filepath.Join(dir, bucketsDir))}

	other := startNode(t, t.TempDir())
	server, err := tablet.Start(testkit.Context(t), other.Client(), tablet.Config{Addr: "host:9000", Store: store})
	if err == nil {
		testkit.NoError(t, server.Close())
	}
	if !errors.Is(err, catalog.ErrInvalidArgument) {
		t.Fatalf("starting a server of another cluster returned %v, want %v", err, catalog.ErrInvalidArgument)
	}
}
