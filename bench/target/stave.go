package target

import (
	"context"
	"errors"
	"fmt"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/load"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/datatype"
	"github.com/stavedb/stave/certs"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/syscmd"
)

const (
	staveDatabase = "bench"
	partitionKey  = "p"
	// staveFill is the number of partitions per command when filling a table, and staveImport is
	// the number of rows per import batch.
	staveFill   = 1000
	staveImport = 1000
)

type staveSession struct{ client *client.Client }

func openStave(o Options, access *cluster.Access) (Session, error) {
	options := []client.Option{client.WithBatching(!o.Unbatched)}
	if o.Dial != nil {
		options = append(options, client.WithDialer(o.Dial))
	}
	if access != nil {
		options = append(options, client.WithCertFiles(certs.Files{CA: access.CAFile}), client.WithToken(access.Token))
	}

	c, err := client.New(o.Endpoints, options...)
	return staveSession{c}, err
}

// StaveClient returns the client of a session that Open has opened on a cluster of kind cluster.Stave.
func StaveClient(s Session) *client.Client { return s.(staveSession).client }

func (s staveSession) KeepAlive(ctx context.Context) (func() bool, error) {
	session, err := s.client.OpenSession(ctx, SessionTTL)
	if err != nil {
		return nil, err
	}
	return func() bool { return session.Err() != nil }, nil
}

func (s staveSession) Close() error { return s.client.Close() }

func (s staveSession) Put(ctx context.Context, key string, value []byte) error {
	_, err := s.client.Put(ctx, key, value)
	return err
}

func (s staveSession) Get(ctx context.Context, key string) ([]byte, error) {
	value, _, err := s.client.Get(ctx, key)
	return value, err
}

func (s staveSession) GetStale(ctx context.Context, key string) ([]byte, error) {
	value, _, err := s.client.Get(ctx, key, client.Stale())
	return value, err
}

func (s staveSession) Prepare(ctx context.Context, keys []string, value []byte) error {
	return load.Each(ctx, 256, len(keys), func(ctx context.Context, i int) error { return s.Put(ctx, keys[i], value) })
}

func (s staveSession) do(ctx context.Context, cmd catalog.Command) error {
	_, err := s.client.Do(ctx, cmd)
	return err
}

func (s staveSession) createDatabase(ctx context.Context) error {
	if err := s.client.CreateDatabase(ctx, staveDatabase); err != nil {
		return err
	}
	return s.do(ctx, catalog.SetLimits{Limits: catalog.Limits{Partitions: catalog.MaxLimits().Partitions}})
}

// StavePath returns the path in Stave of a table that a session has created.
func StavePath(table string) string { return staveDatabase + "." + table }

func (s staveSession) CreateTable(ctx context.Context, table string) error {
	return s.createTable(ctx, table, 1)
}

func (s staveSession) createTable(ctx context.Context, table string, replicas int32) error {
	if err := s.createDatabase(ctx); err != nil {
		return err
	}
	return s.client.CreateTable(ctx, StavePath(table), client.TableSpec{
		Columns:       []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: partitionKey, Type: "STRING"}},
		PartitionKeys: []string{partitionKey}, BucketKeys: []string{"id"},
		Buckets: LegacyBuckets, ReplicationFactor: replicas,
	})
}

func staveSpec(name string) catalog.PartitionSpec {
	return catalog.PartitionSpec{{Key: partitionKey, Value: name}}
}

// Fill registers tablet servers with the longest possible lease, which nothing renews.
func (s staveSession) Fill(ctx context.Context, table string, n int) error {
	for i := range Replicas {
		err := s.do(ctx, syscmd.RegisterServer{
			ID: catalog.ServerID(i), DirectoryID: fmt.Sprint("d", i), Listeners: []string{fmt.Sprintf("tablet%d:9123", i)},
			TTL: syscmd.MaxServerTTL,
		})
		if err != nil {
			return err
		}
	}

	if err := s.createTable(ctx, table, Replicas); err != nil {
		return err
	}

	err := load.Each(ctx, 4, (n+staveFill-1)/staveFill, func(ctx context.Context, i int) error {
		cmd := catalog.CreatePartitions{Table: StavePath(table)}
		for j := i * staveFill; j < min((i+1)*staveFill, n); j++ {
			cmd.Specs = append(cmd.Specs, staveSpec(PartitionName(j)))
		}
		return s.do(ctx, cmd)
	})
	if err != nil {
		return err
	}

	last := &pb.GetPartitionRequest{Table: StavePath(table), Name: PartitionName(n - 1)}
	res, err := pb.NewCatalogClient(s.client).GetPartition(ctx, last)
	if err != nil {
		return err
	}
	if placed := len(res.GetPartition().GetAssignment().GetBuckets()); placed != LegacyBuckets {
		return fmt.Errorf("partition %s has %d placed buckets, want %d", last.GetName(), placed, LegacyBuckets)
	}
	return nil
}

// Import loads the partitions as import batches. In Stave, only an import can create partitions
// that have no bucket count.
func (s staveSession) Import(ctx context.Context, table string, n int) error {
	if err := s.createDatabase(ctx); err != nil {
		return err
	}

	_, meta, err := s.client.Database(ctx, staveDatabase)
	if err != nil {
		return err
	}

	id := catalog.ImportID{Incarnation: meta.Incarnation, Revision: meta.Revision}
	first := catalog.PartitionID(uint64(meta.Revision) << 24) // higher than every ID in use
	row, err := importedTable(table, catalog.TableID(meta.Revision)<<8)
	if err != nil {
		return err
	}

	_, err = s.client.Do(ctx, syscmd.ImportBatch{Import: id, Tables: []syscmd.ImportTable{{Table: row}}})
	if err != nil {
		return fmt.Errorf("import table: %w", err)
	}

	batches := (n + staveImport - 1) / staveImport
	send := func(ctx context.Context, i int) error {
		b := syscmd.ImportBatch{Import: id, Skip: uint64(1 + i*staveImport)}
		for j := i * staveImport; j < min((i+1)*staveImport, n); j++ {
			b.Partitions = append(b.Partitions, syscmd.ImportPartition{
				Table: row.ID, ID: first + catalog.PartitionID(j), Name: PartitionName(j), Legacy: true,
			})
		}
		_, err := s.client.Do(ctx, b)
		return err
	}

	for i := range batches {
		if err := send(ctx, i); err != nil {
			return fmt.Errorf("import partitions: %w", err)
		}
	}

	_, err = s.client.Do(ctx, syscmd.ImportBatch{Import: id, Skip: uint64(1 + n), Last: true})
	return err
}

func importedTable(table string, id catalog.TableID) (catalog.Table, error) {
	var columns []catalog.Column
	for i, c := range []catalog.NewColumn{{Name: "id", Type: "INT"}, {Name: partitionKey, Type: "STRING"}} {
		t, err := datatype.Parse(string(c.Type))
		if err != nil {
			return catalog.Table{}, err
		}
		columns = append(columns, catalog.Column{ID: catalog.ColumnID(i), Name: c.Name, Type: t})
	}

	return catalog.Table{
		ID: id, Path: StavePath(table), Schemas: []catalog.Schema{{ID: 1, Columns: columns}},
		NextColumn:    catalog.ColumnID(len(columns)),
		PartitionKeys: []string{partitionKey}, BucketKeys: []string{"id"}, Buckets: LegacyBuckets, Replication: 1,
		History: []catalog.LayoutEntry{{Buckets: LegacyBuckets}},
	}, nil
}

func (s staveSession) CreatePartition(ctx context.Context, table, name string) error {
	return s.do(ctx, catalog.CreatePartitions{Table: StavePath(table), Specs: []catalog.PartitionSpec{staveSpec(name)}})
}

func (s staveSession) Partition(ctx context.Context, table, name string) error {
	_, _, err := s.client.Partition(ctx, StavePath(table), name)
	return err
}

func (s staveSession) Rescale(ctx context.Context, table string, buckets int32) error {
	return s.do(ctx, catalog.RescaleTable{Table: StavePath(table), Buckets: buckets})
}

func (s staveSession) RescaleImported(ctx context.Context, table string, buckets int32) error {
	return s.Rescale(ctx, table, buckets)
}

func (s staveSession) Watch(ctx context.Context, key string, seen func()) error {
	w, err := s.client.Watch(ctx, client.WatchOptions{
		Snapshot: true, Filter: client.WatchFilter{KeyPrefix: key, Kinds: []catalog.ObjectKind{catalog.ObjectKeyValue}},
	})
	if err != nil {
		return err
	}

	for {
		b, err := w.Next(ctx)
		if ctx.Err() != nil {
			return w.Close()
		}
		if err != nil {
			return errors.Join(err, w.Close())
		}
		if !b.Bookmark() {
			seen()
		}
	}
}
