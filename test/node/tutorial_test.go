package node

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/stavetest"
	"github.com/stavedb/stave/tablet"
)

// The table of docs/guides/tablet-servers.md keeps serving all keys when one of three servers stops, even if its rows
// were first written while only that server had started.
func TestTutorial_FailsOver(t *testing.T) {
	for _, early := range []int{1, 3} {
		t.Run(fmt.Sprint("created on ", early), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &shop{t: t, client: stavetest.NewCluster(t, 1).Client()}
				s.startServers(early)
				s.createTable()
				s.writeKeys()

				s.startServers(3)
				if err := s.servers[0].Close(); err != nil {
					t.Fatal(err)
				}
				s.writeKeys()
			})
		})
	}
}

// shop is the application of the tutorial.
type shop struct {
	t       *testing.T
	client  *client.Client
	servers []*tablet.Server
}

// startServers starts tablet servers until there are n.
func (s *shop) startServers(n int) {
	for id := len(s.servers); id < n; id++ {
		cfg := tablet.Config{ID: catalog.ServerID(id), Addr: fmt.Sprintf("s%d:9000", id), Store: tablet.SharedStore{}}
		ts, err := tablet.Start(s.t.Context(), s.client, cfg)
		if err != nil {
			s.t.Fatal(err)
		}
		s.t.Cleanup(func() { _ = ts.Close() })
		s.servers = append(s.servers, ts)
	}
}

func (s *shop) createTable() {
	if err := s.client.CreateDatabase(s.t.Context(), "shop"); err != nil {
		s.t.Fatal(err)
	}
	err := s.client.CreateTable(s.t.Context(), "shop.orders", client.TableSpec{
		Columns:       []catalog.NewColumn{{Name: "day", Type: "STRING"}, {Name: "id", Type: "INT"}},
		PrimaryKey:    []string{"day", "id"},
		PartitionKeys: []string{"day"},
		Buckets:       4,
	})
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *shop) writeKeys() {
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	router, err := s.client.OpenRouter(ctx, "shop.orders")
	if err != nil {
		s.t.Fatal(err)
	}
	defer router.Close()

	send := func(_ context.Context, route routing.Route) error {
		leader, _ := route.Leader()
		return s.servers[leader.Server].Check(route.Request())
	}
	for id := range int32(20) {
		row := []routing.Value{routing.String("monday"), routing.Int(id)}
		if err := router.Do(ctx, row, send, client.CreatePartition()); err != nil {
			s.t.Errorf("key %d: %v", id, err)
		}
	}
}
