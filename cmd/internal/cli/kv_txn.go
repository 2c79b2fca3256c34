package cli

import (
	"context"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func (a *app) kvTxn() *cobra.Command {
	var flags txnFlags
	c := a.subcommand(&cobra.Command{
		Use: "txn", Short: "Write and delete several keys atomically",
		Long: `Write and delete several keys atomically. If a condition does not hold, the command fails
with VERSION_CONFLICT and changes nothing. Each flag can be repeated. A transaction is
limited to 1 MiB and 16,384 keys. In KEY=VALUE, write any other '=' as '\='.

'stave partition create' and 'stave table rescale' take the same flags, and then run as part
of the transaction.`,
		Example: `  stave kv txn --expect-version config/mode=1 --put config/mode=done --delete config/pending
  stave lock job -- sh -c 'stave kv txn --expect-revision "$STAVE_LOCK_KEY=$STAVE_LOCK_TOKEN" --put done=1'`,
	}, func(ctx context.Context, s *connection, _ []string) error {
		if !flags.given() {
			return usagef("at least one condition, --put, --delete or --delete-prefix is required")
		}
		return a.runTxn(ctx, s, &flags, &pb.TxnRequest{})
	})

	flags.register(c.Flags())
	return c
}

// txnFlags holds the conditions and writes of a transaction.
type txnFlags struct {
	versions  []string
	revisions []string
	values    []string
	puts      []string
	deletes   []string
	prefixes  []string
}

// register adds the flags to f.
func (t *txnFlags) register(f *pflag.FlagSet) {
	f.StringArrayVar(&t.versions, "expect-version", nil,
		"condition as `KEY=VERSION` (version 0 means that the key must not exist)")
	f.StringArrayVar(&t.revisions, "expect-revision", nil,
		"condition as `KEY=REVISION` of the key's last change, which also detects a recreated key")
	f.StringArrayVar(&t.values, "expect-value", nil, "condition as `KEY=VALUE`")
	f.StringArrayVar(&t.puts, "put", nil, "key to write atomically, as `KEY=VALUE`")
	f.StringArrayVar(&t.deletes, "delete", nil, "`KEY` to delete atomically, if it exists")
	f.StringArrayVar(&t.prefixes, "delete-prefix", nil, "`PREFIX` of the keys to delete atomically")
}

// given reports whether any of the flags is set.
func (t *txnFlags) given() bool {
	return len(t.versions)+len(t.revisions)+len(t.values)+len(t.puts)+len(t.deletes)+len(t.prefixes) > 0
}

// addTo adds the conditions and writes to a transaction.
func (t *txnFlags) addTo(r *pb.TxnRequest) error {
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

// runTxn adds the flags to a transaction, executes it, and prints the result.
func (a *app) runTxn(ctx context.Context, s *connection, t *txnFlags, r *pb.TxnRequest) error {
	if err := t.addTo(r); err != nil {
		return err
	}

	done, err := s.kv.Txn(ctx, r)
	if err != nil {
		return err
	}

	res := done.GetResult()
	head := []string{"INCARNATION", "REVISION"}
	row := []any{incarnationOf(done), done.GetHeader().GetRevision()}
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

	g := newGrid(head...)
	g.add(row...)
	return a.show(done, g)
}

// unescapeEquals lets a key or a value contain the separator.
func unescapeEquals(s string) string { return strings.ReplaceAll(s, `\=`, "=") }

// cutPair splits KEY=VALUE. It rejects a second separator, because keys such as "done/dt=1" and
// values such as "a=b" are both common, and a wrong guess would write another key.
func cutPair(flag, arg string) (key, value string, err error) {
	masked := strings.ReplaceAll(arg, `\=`, "__")
	switch strings.Count(masked, "=") {
	case 0:
		return "", "", usagef("invalid %s %q: expected KEY=VALUE", flag, arg)
	case 1:
		i := strings.IndexByte(masked, '=')
		return unescapeEquals(arg[:i]), unescapeEquals(arg[i+1:]), nil
	}
	return "", "", usagef(`%s %q is ambiguous: write each '=' within the key or the value as '\='`, flag, arg)
}

func cutNumber(flag, what, arg string) (key string, n uint64, err error) {
	i := strings.LastIndexByte(arg, '=')
	n, err = strconv.ParseUint(arg[i+1:], 10, 64)
	hasKey := i > 0 && arg[i-1] != '\\'
	if !hasKey || err != nil {
		return "", 0, usagef("invalid %s %q: expected KEY=%s with a non-negative integer", flag, arg, what)
	}
	return unescapeEquals(arg[:i]), n, nil
}

func checkTxnKeys[T interface{ GetKey() string }](list []T) error {
	for _, item := range list {
		if !utf8.ValidString(item.GetKey()) {
			return usagef("key %q is not valid UTF-8", item.GetKey())
		}
	}
	return nil
}
