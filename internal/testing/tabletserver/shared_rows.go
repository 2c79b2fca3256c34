package tabletserver

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/testing/rowcheck"
	"github.com/stavedb/stave/routing"
)

// SharedTable is the table of the servers on shared storage.
const SharedTable = "rows.t"

// rowFrontend serves the protocol of package rowcheck, as a user's program does. It forwards each request to the
// leader of its bucket.
type rowFrontend struct {
	peers  Client
	router atomic.Pointer[client.Router] // nil until the table exists
}

// run creates the table, and keeps its router open until ctx is done.
func (f *rowFrontend) run(ctx context.Context, c *client.Client) {
	for {
		router, err := openSharedTable(ctx, c)
		if err == nil {
			f.router.Store(router)
			<-ctx.Done()
			_ = router.Close() // requests in flight fail
			return
		}
		if platform.Sleep(ctx, 100*time.Millisecond) != nil { // the other servers may not have registered yet
			return
		}
	}
}

func openSharedTable(ctx context.Context, c *client.Client) (*client.Router, error) {
	if err := c.CreateDatabase(ctx, "rows"); err != nil {
		return nil, err
	}
	err := c.CreateTable(ctx, SharedTable, client.TableSpec{
		Columns:    []catalog.NewColumn{{Name: "part", Type: "STRING"}, {Name: "key", Type: "STRING"}},
		PrimaryKey: []string{"part", "key"}, PartitionKeys: []string{"part"}, Buckets: 3, ReplicationFactor: 2,
	})
	if err != nil {
		return nil, err
	}
	return c.OpenRouter(ctx, SharedTable)
}

func (f *rowFrontend) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodDelete {
		http.Error(w, "rows cannot be deleted", http.StatusMethodNotAllowed)
		return
	}

	value, err := f.forward(w, r)
	switch {
	case errors.Is(err, catalog.ErrPartitionNotExists):
		http.NotFound(w, r)
	case err != nil:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	default:
		w.Write([]byte(value))
	}
}

func (f *rowFrontend) forward(w http.ResponseWriter, r *http.Request) (value string, err error) {
	router := f.router.Load()
	if router == nil {
		return "", errors.New("the table is not open yet")
	}
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return "", err
	}

	isWrite := r.Method == http.MethodPut
	option := client.ReadOnly()
	if isWrite {
		option = client.CreatePartition()
	}

	key := r.PathValue("key")
	row := []routing.Value{routing.String(r.PathValue("partition")), routing.String(key)}
	err = router.Do(r.Context(), row, func(ctx context.Context, route routing.Route) (err error) {
		w.Header().Set(rowcheck.BucketHeader, strconv.Itoa(int(route.Bucket)))
		if isWrite {
			return f.peers.put(ctx, route, keyValue{Key: key, Value: string(body)})
		}
		value, err = f.peers.get(ctx, route, key)
		return err
	}, option)
	return value, err
}
