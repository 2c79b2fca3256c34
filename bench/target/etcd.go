package target

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/stavedb/stave/bench/cluster"
	"github.com/stavedb/stave/bench/load"
)

// etcdFill is the number of operations per transaction when loading data. The server's default
// limit is 128.
const etcdFill = 100

type etcdSession struct{ *clientv3.Client }

func openEtcd(o Options) (Session, error) {
	cfg := clientv3.Config{Endpoints: o.Endpoints, Logger: zap.NewNop()}
	if o.Large {
		cfg.MaxCallSendMsgSize = cluster.MaxRequestBytes
	}
	if o.Dial != nil {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithContextDialer(o.Dial))
	}

	c, err := clientv3.New(cfg)
	if err != nil {
		return nil, fmt.Errorf("etcd client: %w", err)
	}
	return etcdSession{c}, nil
}

func (s etcdSession) KeepAlive(ctx context.Context) (func() bool, error) {
	lease, err := s.Grant(ctx, int64(SessionTTL.Seconds()))
	if err != nil {
		return nil, err
	}
	renewals, err := s.Client.KeepAlive(ctx, lease.ID)
	if err != nil {
		return nil, err
	}

	var expired atomic.Bool
	go func() { // exits when the client is closed
		for range renewals {
		}
		expired.Store(true)
	}()
	return expired.Load, nil
}

func (s etcdSession) Put(ctx context.Context, key string, value []byte) error {
	_, err := s.Client.Put(ctx, key, string(value))
	return err
}

func (s etcdSession) Get(ctx context.Context, key string) ([]byte, error) { return s.get(ctx, key) }

func (s etcdSession) GetStale(ctx context.Context, key string) ([]byte, error) {
	return s.get(ctx, key, clientv3.WithSerializable())
}

func (s etcdSession) get(ctx context.Context, key string, opts ...clientv3.OpOption) ([]byte, error) {
	res, err := s.Client.Get(ctx, key, opts...)
	if err != nil {
		return nil, err
	}
	if len(res.Kvs) == 0 {
		return nil, fmt.Errorf("key %s does not exist", key)
	}
	return res.Kvs[0].Value, nil
}

// putAll writes n pairs in transactions.
func (s etcdSession) putAll(ctx context.Context, n int, pair func(i int) (key string, value []byte)) error {
	return load.Each(ctx, 16, (n+etcdFill-1)/etcdFill, func(ctx context.Context, b int) error {
		var ops []clientv3.Op
		for i := b * etcdFill; i < min((b+1)*etcdFill, n); i++ {
			key, value := pair(i)
			ops = append(ops, clientv3.OpPut(key, string(value)))
		}
		_, err := s.Txn(ctx).Then(ops...).Commit()
		return err
	})
}

func (s etcdSession) Prepare(ctx context.Context, keys []string, value []byte) error {
	return s.putAll(ctx, len(keys), func(i int) (string, []byte) { return keys[i], value })
}

func etcdTable(table string) string           { return "tables/" + table }
func etcdPartition(table, name string) string { return "partitions/" + table + "/" + name }

func (s etcdSession) CreateTable(ctx context.Context, table string) error {
	return s.Put(ctx, etcdTable(table), record{Buckets: LegacyBuckets}.encode())
}

func (s etcdSession) Fill(ctx context.Context, table string, n int) error {
	return s.fill(ctx, table, n, record{Buckets: LegacyBuckets}.encode())
}

func (s etcdSession) Import(ctx context.Context, table string, n int) error {
	return s.fill(ctx, table, n, record{}.encode())
}

func (s etcdSession) fill(ctx context.Context, table string, n int, value []byte) error {
	if err := s.CreateTable(ctx, table); err != nil {
		return err
	}
	return s.putAll(ctx, n, func(i int) (string, []byte) { return etcdPartition(table, PartitionName(i)), value })
}

// readTable reads a table's record. It also returns the record's modification revision, for use in a
// transaction's comparison.
func (s etcdSession) readTable(ctx context.Context, table string) (record, int64, error) {
	res, err := s.Client.Get(ctx, etcdTable(table))
	if err != nil {
		return record{}, 0, err
	}
	if len(res.Kvs) == 0 {
		return record{}, 0, fmt.Errorf("table %s does not exist", table)
	}
	r, err := decode(res.Kvs[0].Value)
	return r, res.Kvs[0].ModRevision, err
}

func tableUnchanged(table string, revision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(etcdTable(table)), "=", revision)
}

func putRecord(key string, r record) clientv3.Op { return clientv3.OpPut(key, string(r.encode())) }

// CreatePartition reads the table's bucket count and then writes the partition in a transaction.
// The transaction succeeds only if the table is unchanged.
func (s etcdSession) CreatePartition(ctx context.Context, table, name string) error {
	key := etcdPartition(table, name)
	for {
		t, rev, err := s.readTable(ctx, table)
		if err != nil {
			return err
		}
		absent := clientv3.Compare(clientv3.CreateRevision(key), "=", 0)
		put := putRecord(key, record{Buckets: t.Buckets, Epoch: t.Epoch})
		res, err := s.Txn(ctx).If(tableUnchanged(table, rev), absent).Then(put).Commit()
		if err != nil || res.Succeeded {
			return err
		}
	}
}

func (s etcdSession) Partition(ctx context.Context, table, name string) error {
	res, err := s.Txn(ctx).Then(clientv3.OpGet(etcdTable(table)), clientv3.OpGet(etcdPartition(table, name))).Commit()
	if err != nil {
		return err
	}
	for _, r := range res.Responses {
		if len(r.GetResponseRange().Kvs) == 0 {
			return fmt.Errorf("partition %s of %s does not exist", name, table)
		}
	}
	return nil
}

func (s etcdSession) Rescale(ctx context.Context, table string, buckets int32) error {
	for {
		t, rev, err := s.readTable(ctx, table)
		if err != nil {
			return err
		}
		put := putRecord(etcdTable(table), record{Buckets: buckets, Epoch: t.Epoch + 1})
		res, err := s.Txn(ctx).If(tableUnchanged(table, rev)).Then(put).Commit()
		if err != nil || res.Succeeded {
			return err
		}
	}
}

// RescaleImported writes every partition's bucket count in the same transaction that changes the
// table's bucket count. With separate transactions, a reader could apply the new count to
// partitions that were written with the old count.
func (s etcdSession) RescaleImported(ctx context.Context, table string, buckets int32) error {
	t, rev, err := s.readTable(ctx, table)
	if err != nil {
		return err
	}

	res, err := s.Client.Get(ctx, etcdPartition(table, ""), clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return err
	}

	ops := []clientv3.Op{putRecord(etcdTable(table), record{Buckets: buckets, Epoch: t.Epoch + 1})}
	own := string(record{Buckets: t.Buckets}.encode())
	for _, kv := range res.Kvs {
		ops = append(ops, clientv3.OpPut(string(kv.Key), own))
	}

	done, err := s.Txn(ctx).If(tableUnchanged(table, rev)).Then(ops...).Commit()
	switch {
	case errors.Is(err, rpctypes.ErrTooManyOps), errors.Is(err, rpctypes.ErrRequestTooLarge):
		return fmt.Errorf("%w: %w", ErrRejected, err)
	case err != nil:
		return err
	case !done.Succeeded:
		return errors.New("the table was modified concurrently")
	}
	return nil
}

func (s etcdSession) Watch(ctx context.Context, key string, seen func()) error {
	res, err := s.Client.Get(ctx, key)
	if err != nil {
		return err
	}

	seen()
	for w := range s.Client.Watch(ctx, key, clientv3.WithRev(res.Header.Revision+1)) {
		if err := w.Err(); err != nil && ctx.Err() == nil {
			return err
		}
		for range w.Events {
			seen()
		}
	}
	return nil
}
