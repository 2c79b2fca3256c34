package command

import (
	"context"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/pflag"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// TxnFlags holds the conditions and writes of a transaction.
type TxnFlags struct {
	versions  []string
	revisions []string
	values    []string
	puts      []string
	deletes   []string
	prefixes  []string
}

// Define adds the flags to f.
func (t *TxnFlags) Define(f *pflag.FlagSet) {
	f.StringArrayVar(&t.versions, "expect-version", nil,
		"condition as `KEY=VERSION` (version 0 means that the key must not exist)")
	f.StringArrayVar(&t.revisions, "expect-revision", nil,
		"condition as `KEY=REVISION` of the key's last change, which also detects a recreated key")
	f.StringArrayVar(&t.values, "expect-value", nil, "condition as `KEY=VALUE`")
	f.StringArrayVar(&t.puts, "put", nil, "key to write atomically, as `KEY=VALUE`")
	f.StringArrayVar(&t.deletes, "delete", nil, "`KEY` to delete atomically, if it exists")
	f.StringArrayVar(&t.prefixes, "delete-prefix", nil, "`PREFIX` of the keys to delete atomically")
}

// IsSet reports whether any of the flags is set.
func (t *TxnFlags) IsSet() bool {
	return len(t.versions)+len(t.revisions)+len(t.values)+len(t.puts)+len(t.deletes)+len(t.prefixes) > 0
}

// addTo adds the conditions and writes to a transaction.
func (t *TxnFlags) addTo(r *pb.TxnRequest) error {
	for _, arg := range t.versions {
		key, n, err := cutNumber("--expect-version", "VERSION", arg)
		if err != nil {
			return err
		}
		r.Compares = append(r.Compares, &pb.TxnCompare{Key: key, Version: &n})
	}

	for _, arg := range t.revisions {
		key, n, err := cutNumber("--expect-revision", "REVISION", arg)
		if err != nil {
			return err
		}
		r.Compares = append(r.Compares, &pb.TxnCompare{Key: key, ModRevision: &n})
	}

	for _, arg := range t.values {
		key, value, err := cutPair("--expect-value", arg)
		if err != nil {
			return err
		}
		r.Compares = append(r.Compares, &pb.TxnCompare{Key: key, Value: []byte(value)})
	}

	for _, arg := range t.puts {
		key, value, err := cutPair("--put", arg)
		if err != nil {
			return err
		}
		r.Ops = append(r.Ops, &pb.TxnOp{Key: key, Value: []byte(value)})
	}

	for _, key := range t.deletes {
		r.Ops = append(r.Ops, &pb.TxnOp{Key: unescapeEquals(key), Delete: true})
	}

	for _, key := range t.prefixes {
		r.Ops = append(r.Ops, &pb.TxnOp{Key: unescapeEquals(key), DeletePrefix: true})
	}

	if err := checkTxnKeys(r.GetCompares()); err != nil {
		return err
	}
	return checkTxnKeys(r.GetOps())
}

// RunTxn adds the flags to a transaction, executes it, and prints the result.
func (inv *Invocation) RunTxn(ctx context.Context, conn *Connection, t *TxnFlags, r *pb.TxnRequest) error {
	if err := t.addTo(r); err != nil {
		return err
	}

	done, err := conn.KV.Txn(ctx, r)
	if err != nil {
		return err
	}

	res := done.GetResult()
	head := []string{"INCARNATION", "REVISION"}
	row := []any{IncarnationOf(done), done.GetHeader().GetRevision()}
	if r.GetCreatePartitions() != nil {
		var created uint64
		for _, ids := range res.GetPartitionIds() {
			created += ids.GetCount()
		}
		head = append(head, "PARTITIONS")
		row = append(row, created)
	}
	if r.GetCreatePartitions() != nil || r.GetRescaleTable() != nil {
		head = append(head, "BUCKETS", "EPOCH")
		row = append(row, res.GetBucketCount(), res.GetLayoutEpoch())
	}
	if len(t.deletes)+len(t.prefixes) > 0 {
		head = append(head, "DELETED")
		row = append(row, res.GetDeleted())
	}

	g := NewGrid(head...)
	g.Add(row...)
	return inv.Show(done, g)
}

// unescapeEquals lets a key or a value contain the separator.
func unescapeEquals(s string) string { return strings.ReplaceAll(s, `\=`, "=") }

// cutPair splits KEY=VALUE. It rejects a second separator, because keys such as "done/dt=1" and
// values such as "a=b" are both common, and a wrong guess would write another key.
func cutPair(flag, arg string) (key, value string, err error) {
	masked := strings.ReplaceAll(arg, `\=`, "__")
	switch strings.Count(masked, "=") {
	case 0:
		return "", "", Usagef("invalid %s %q: expected KEY=VALUE", flag, arg)
	case 1:
		i := strings.IndexByte(masked, '=')
		return unescapeEquals(arg[:i]), unescapeEquals(arg[i+1:]), nil
	}
	return "", "", Usagef(`%s %q is ambiguous: write each '=' within the key or the value as '\='`, flag, arg)
}

func cutNumber(flag, what, arg string) (key string, n uint64, err error) {
	i := strings.LastIndexByte(arg, '=')
	n, err = strconv.ParseUint(arg[i+1:], 10, 64)
	hasKey := i > 0 && arg[i-1] != '\\'
	if !hasKey || err != nil {
		return "", 0, Usagef("invalid %s %q: expected KEY=%s with a non-negative integer", flag, arg, what)
	}
	return unescapeEquals(arg[:i]), n, nil
}

func checkTxnKeys[T interface{ GetKey() string }](list []T) error {
	for _, item := range list {
		if !utf8.ValidString(item.GetKey()) {
			return Usagef("key %q is not valid UTF-8", item.GetKey())
		}
	}
	return nil
}
