package keys

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/plural"
)

// KVCommand returns 'stave kv'.
func KVCommand(inv *command.Invocation) *cobra.Command {
	return command.Group("kv", "Read and write versioned keys", kvPut(inv), kvGet(inv), kvDelete(inv), kvList(inv),
		kvTxn(inv))
}

func keyGrid(keysOnly bool) *command.Grid {
	if keysOnly {
		return command.NewGrid("KEY", "VERSION", "REVISION")
	}
	return command.NewGrid("KEY", "VERSION", "REVISION", "VALUE")
}

func addKeys(g *command.Grid, keysOnly bool, list ...*pb.KeyValue) {
	for _, r := range list {
		switch {
		case keysOnly:
			g.Add(r.GetKey(), r.GetVersion(), r.GetModRevision())
		case r.Text != nil:
			g.Add(r.GetKey(), r.GetVersion(), r.GetModRevision(), r.GetText())
		default:
			g.Add(r.GetKey(), r.GetVersion(), r.GetModRevision(), "base64:"+base64.StdEncoding.EncodeToString(r.GetValue()))
		}
	}
}

func kvPut(inv *command.Invocation) *cobra.Command {
	var r pb.PutRequest
	var ttl time.Duration
	c := &cobra.Command{
		Use: "put KEY VALUE", Short: "Set the value of a key (VALUE - reads from standard input)",
		Example: `  stave kv put config/mode ready
  stave kv put config/mode ready --expect-version 0   # only if the key does not exist
  stave kv put maintenance on --ttl 10m`,
		RunE: func(c *cobra.Command, args []string) error {
			validTTL := minKeyTTL <= ttl && ttl <= maxKeyTTL
			if c.Flags().Changed("ttl") && !validTTL {
				return command.Usagef("invalid --ttl %s: must be between %s and %s", ttl, minKeyTTL, maxKeyTTL)
			}

			value, err := inv.ReadValue(args[1], catalog.MaxValueBytes) // reading the input does not count toward --timeout
			if err != nil {
				return err
			}
			r.Key = args[0]
			r.Value = value
			if !utf8.ValidString(r.Key) {
				return command.Usagef("key %q is not valid UTF-8", r.Key)
			}

			return inv.Call(c.Context(), func(ctx context.Context, conn *command.Connection) error {
				w, err := putWithTTL(ctx, conn, &r, ttl)
				if err != nil {
					return err
				}
				g := command.NewGrid("KEY", "VERSION", "REVISION")
				g.Add(r.GetKey(), w.GetResult().GetVersion(), w.GetResult().GetRevision())
				return inv.Show(w, g)
			})
		},
	}

	command.OptionalFlag(c.Flags(), c.Flags().Uint64Var, &r.ExpectedVersion, "expect-version", 0,
		"fail unless the key has this version (0 means that it must not exist)")
	c.Flags().DurationVar(&ttl, "ttl", 0,
		"delete the key after this time, from 1s to 1h; a later put replaces or removes the TTL")
	return c
}

const (
	minKeyTTL = time.Duration(catalog.MinClientTTL) * time.Millisecond
	maxKeyTTL = time.Duration(catalog.ClientTTL) * time.Millisecond
)

// putWithTTL writes a key. If ttl is not 0, it attaches the key to a new session that is never renewed.
func putWithTTL(
	ctx context.Context, conn *command.Connection, r *pb.PutRequest, ttl time.Duration,
) (*pb.WriteResponse, error) {
	if ttl == 0 {
		return conn.KV.Put(ctx, r)
	}

	session, err := conn.Cluster.RegisterClient(ctx, &pb.RegisterClientRequest{Name: "kv put", TtlMs: ttl.Milliseconds()})
	if err != nil {
		return nil, explainSessionDenial(ctx, conn, r.GetKey(), err)
	}

	r.Session = session.GetClientId()
	w, err := conn.KV.Put(ctx, r)
	if err != nil && !errors.Is(err, catalog.ErrOutcomeUnknown) {
		// The session expires anyway.
		_, _ = conn.Cluster.UnregisterClient(ctx, &pb.UnregisterClientRequest{ClientId: r.GetSession()})
	}
	return w, err
}

func kvGet(inv *command.Invocation) *cobra.Command {
	var raw bool
	c := inv.Subcommand(&cobra.Command{
		Use: "get KEY", Short: "Get the value of a key",
		Annotations: command.ReadsCluster(),
		Example:     "  stave kv get config/mode --raw",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		if raw && inv.WantsJSON() {
			return command.Usagef("--raw cannot be combined with -o json")
		}
		r, err := conn.KV.Get(ctx,
			&pb.GetRequest{Consistency: inv.ReadConsistency(), Key: args[0], Text: !raw && !inv.WantsJSON()})
		if err != nil {
			return err
		}
		if raw {
			return inv.Print(string(r.GetKeyValue().GetValue()))
		}
		g := keyGrid(false)
		addKeys(g, false, r.GetKeyValue())
		return inv.Show(r, g)
	})

	c.Flags().BoolVar(&raw, "raw", false, "print only the raw bytes of the value")
	return c
}

func kvDelete(inv *command.Invocation) *cobra.Command {
	var r pb.DeleteRequest
	var yes bool
	c := inv.Job(&cobra.Command{
		Use: "delete KEY", Short: "Delete a key, or all keys with a prefix",
		Long: `Delete a key. With --prefix, delete all keys that start with KEY. Up to 4,096 keys are
deleted atomically. If there are more, they are deleted in several steps, in key order.`,
		Example: `  stave kv delete config/mode --if-exists
  stave kv delete config/ --prefix`,
		PreRunE: func(c *cobra.Command, args []string) error {
			question := fmt.Sprintf("Only a backup can bring back the keys that start with %q. Delete them?", args[0])
			return inv.Confirm(c.Context(), yes || !r.GetPrefix() || !inv.IsInteractive(), question)
		},
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		r.Key = args[0]
		if r.GetPrefix() {
			return deletePrefix(ctx, inv, conn, &r)
		}
		resp, err := conn.KV.Delete(ctx, &r)
		if err != nil {
			return err
		}
		return inv.ShowResult(resp)
	})

	command.OptionalFlag(c.Flags(), c.Flags().Uint64Var, &r.ExpectedVersion, "expect-version", 0,
		"fail unless the key has this version")
	c.Flags().BoolVar(&r.IfExists, "if-exists", false, "do not fail if the key does not exist")
	c.Flags().BoolVar(&r.Prefix, "prefix", false, "delete all keys that start with KEY")
	c.Flags().BoolVar(&yes, "yes", false, "with --prefix, do not prompt in a terminal")
	return c
}

func deletePrefix(ctx context.Context, inv *command.Invocation, conn *command.Connection, r *pb.DeleteRequest) error {
	var deleted int32
	for {
		w, err := conn.KV.Delete(ctx, proto.CloneOf(r))
		if err != nil && deleted > 0 {
			return command.Interrupted(err, "deleted %s so far; run the command again to delete the rest",
				plural.Count(deleted, "key"))
		}
		if err != nil {
			return err
		}

		deleted += w.GetResult().GetDeleted()
		if !w.GetResult().GetMore() {
			w.Result.Deleted = deleted
			g := command.NewGrid("DELETED", "REVISION")
			g.Add(deleted, w.GetResult().GetRevision())
			return inv.Show(w, g)
		}
	}
}

func kvList(inv *command.Invocation) *cobra.Command {
	var r pb.ListRequest
	c := inv.Job(&cobra.Command{
		Use: "list [PREFIX]", Short: "List keys in byte order at a single revision",
		Annotations: command.ReadsCluster(),
		Example:     "  stave kv list config/ --limit 10",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		r.Consistency = inv.ReadConsistency()
		r.Prefix = command.OptionalArg(args)
		r.Text = !r.KeysOnly && !inv.WantsJSON()
		g := keyGrid(r.KeysOnly)
		return command.ShowList(inv, command.Pages(ctx, inv, conn.KV.List, &r), g,
			func(page *pb.ListResponse) { addKeys(g, r.KeysOnly, page.GetKeyValues()...) })
	})

	c.Flags().StringVar(&r.From, "from", "", "start listing at this key")
	c.Flags().Uint64Var(&r.Limit, "limit", 0, "maximum number of results (0 is unlimited)")
	c.Flags().BoolVar(&r.KeysOnly, "keys-only", false, "list only the keys, without their values")
	return c
}

func kvTxn(inv *command.Invocation) *cobra.Command {
	var flags command.TxnFlags
	c := inv.Subcommand(&cobra.Command{
		Use: "txn", Short: "Write and delete several keys atomically",
		Long: `Write and delete several keys atomically. If a condition does not hold, the command fails
with VERSION_CONFLICT and changes nothing. Each flag can be repeated. A transaction is
limited to 1 MiB and 16,384 keys. In KEY=VALUE, write any other '=' as '\='.

'stave partition create' and 'stave table rescale' take the same flags, and then run as part
of the transaction.`,
		Example: `  stave kv txn --expect-version config/mode=1 --put config/mode=done --delete config/pending
  stave lock job -- sh -c 'stave kv txn --expect-revision "$STAVE_LOCK_KEY=$STAVE_LOCK_TOKEN" --put done=1'`,
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		if !flags.IsSet() {
			return command.Usagef("at least one condition, --put, --delete or --delete-prefix is required")
		}
		return inv.RunTxn(ctx, conn, &flags, &pb.TxnRequest{})
	})

	flags.Define(c.Flags())
	return c
}
