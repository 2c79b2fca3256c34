package cli

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

func (a *app) kvCommand() *cobra.Command {
	return commandGroup("kv", "Read and write versioned keys", a.kvPut(), a.kvGet(), a.kvDelete(), a.kvList(),
		a.kvTxn())
}

func (a *app) showKVs(v any, keysOnly bool, list ...*pb.KeyValue) error {
	g := newGrid("KEY", "VERSION", "REVISION", "VALUE")
	if keysOnly {
		g = newGrid("KEY", "VERSION", "REVISION")
	}

	for _, r := range list {
		switch {
		case keysOnly:
			g.add(r.GetKey(), r.GetVersion(), r.GetModRevision())
		case r.Text != nil:
			g.add(r.GetKey(), r.GetVersion(), r.GetModRevision(), r.GetText())
		default:
			g.add(r.GetKey(), r.GetVersion(), r.GetModRevision(), "base64:"+base64.StdEncoding.EncodeToString(r.GetValue()))
		}
	}
	return a.show(v, g)
}

func (a *app) kvPut() *cobra.Command {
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
				return usagef("invalid --ttl %s: must be between %s and %s", ttl, minKeyTTL, maxKeyTTL)
			}

			value, err := readValue(args[1], a.in) // reading the input does not count toward --timeout
			if err != nil {
				return err
			}
			r.Key = args[0]
			r.Value = value
			if !utf8.ValidString(r.Key) {
				return usagef("key %q is not valid UTF-8", r.Key)
			}

			return a.call(c.Context(), func(ctx context.Context, s *connection) error {
				w, err := s.put(ctx, &r, ttl)
				if err != nil {
					return err
				}
				g := newGrid("KEY", "VERSION", "REVISION")
				g.add(r.GetKey(), w.GetResult().GetVersion(), w.GetResult().GetRevision())
				return a.show(w, g)
			})
		},
	}

	optional(c.Flags(), c.Flags().Uint64Var, &r.ExpectedVersion, "expect-version", 0,
		"fail unless the key has this version (0 means that it must not exist)")
	c.Flags().DurationVar(&ttl, "ttl", 0,
		"delete the key after this time, from 1s to 1h; a later put replaces or removes the TTL")
	return c
}

// readValue returns arg, or the content of stdin if arg is "-".
func readValue(arg string, stdin io.Reader) ([]byte, error) {
	if arg != "-" {
		return []byte(arg), nil
	}

	value, err := io.ReadAll(io.LimitReader(stdin, catalog.MaxValueBytes+1))
	if err != nil {
		return nil, local("read value: %w", err)
	}
	if len(value) > catalog.MaxValueBytes {
		return nil, &catalog.Error{
			Code: catalog.ErrTooLarge, Limit: catalog.MaxValueBytes,
			Message: fmt.Sprintf("the value on standard input exceeds the limit of %d bytes", catalog.MaxValueBytes),
		}
	}
	return value, nil
}

const (
	minKeyTTL = time.Duration(catalog.MinClientTTL) * time.Millisecond
	maxKeyTTL = time.Duration(catalog.ClientTTL) * time.Millisecond
)

// put writes a key. If ttl is not 0, it attaches the key to a new session that is never renewed.
func (s *connection) put(ctx context.Context, r *pb.PutRequest, ttl time.Duration) (*pb.WriteResponse, error) {
	if ttl == 0 {
		return s.kv.Put(ctx, r)
	}

	session, err := s.cluster.RegisterClient(ctx, &pb.RegisterClientRequest{Name: "kv put", TtlMs: ttl.Milliseconds()})
	if err != nil {
		return nil, err
	}

	r.Session = session.GetClientId()
	w, err := s.kv.Put(ctx, r)
	if err != nil && !errors.Is(err, catalog.ErrOutcomeUnknown) {
		// The session expires anyway.
		_, _ = s.cluster.UnregisterClient(ctx, &pb.UnregisterClientRequest{ClientId: r.GetSession()})
	}
	return w, err
}

func (a *app) kvGet() *cobra.Command {
	var raw bool
	c := a.subcommand(&cobra.Command{
		Use: "get KEY", Short: "Get the value of a key",
		Annotations: readsCluster(),
		Example:     "  stave kv get config/mode --raw",
	}, func(ctx context.Context, s *connection, args []string) error {
		if raw && a.json() {
			return usagef("--raw cannot be combined with -o json")
		}
		r, err := s.kv.Get(ctx, &pb.GetRequest{Consistency: a.readConsistency(), Key: args[0], Text: !raw && !a.json()})
		if err != nil {
			return err
		}
		if raw {
			return a.print(string(r.GetKeyValue().GetValue()))
		}
		return a.showKVs(r, false, r.GetKeyValue())
	})

	c.Flags().BoolVar(&raw, "raw", false, "print only the raw bytes of the value")
	return c
}

func (a *app) kvDelete() *cobra.Command {
	var r pb.DeleteRequest
	c := a.subcommand(&cobra.Command{
		Use: "delete KEY", Short: "Delete a key, or all keys with a prefix",
		Long: `Delete a key. With --prefix, delete all keys that start with KEY. Up to 4,096 keys are
deleted atomically. If there are more, they are deleted in several steps, in key order.`,
		Example: `  stave kv delete config/mode --if-exists
  stave kv delete config/ --prefix`,
	}, func(ctx context.Context, s *connection, args []string) error {
		r.Key = args[0]
		if r.GetPrefix() {
			return a.deletePrefix(ctx, s, &r)
		}
		resp, err := s.kv.Delete(ctx, &r)
		if err != nil {
			return err
		}
		return a.showResult(resp)
	})

	optional(c.Flags(), c.Flags().Uint64Var, &r.ExpectedVersion, "expect-version", 0,
		"fail unless the key has this version")
	c.Flags().BoolVar(&r.IfExists, "if-exists", false, "do not fail if the key does not exist")
	c.Flags().BoolVar(&r.Prefix, "prefix", false, "delete all keys that start with KEY")
	return c
}

func (a *app) deletePrefix(ctx context.Context, s *connection, r *pb.DeleteRequest) error {
	var deleted int32
	for {
		w, err := s.kv.Delete(ctx, proto.CloneOf(r))
		if err != nil {
			if deleted > 0 {
				a.warn("%d keys were deleted before the error; run the command again to delete the rest", deleted)
			}
			return err
		}

		deleted += w.GetResult().GetDeleted()
		if !w.GetResult().GetMore() {
			w.Result.Deleted = deleted
			g := newGrid("DELETED", "REVISION")
			g.add(deleted, w.GetResult().GetRevision())
			return a.show(w, g)
		}
	}
}

func (a *app) kvList() *cobra.Command {
	var r pb.ListRequest
	c := a.subcommand(&cobra.Command{
		Use: "list [PREFIX]", Short: "List keys in byte order at a single revision",
		Annotations: readsCluster(),
		Example:     "  stave kv list config/ --limit 10",
	}, func(ctx context.Context, s *connection, args []string) error {
		r.Consistency = a.readConsistency()
		r.Prefix = optionalArg(args)
		r.Text = !r.KeysOnly && !a.json()
		list, err := collect[pb.ListResponse](ctx, s, pb.KV_List_FullMethodName, &r)
		if err != nil {
			return err
		}
		return a.showKVs(list, r.KeysOnly, list.GetKeyValues()...)
	})

	c.Flags().StringVar(&r.From, "from", "", "start listing at this key")
	c.Flags().Uint64Var(&r.Limit, "limit", 0, "maximum number of results (0 is unlimited)")
	c.Flags().BoolVar(&r.KeysOnly, "keys-only", false, "list only the keys, without their values")
	return c
}
