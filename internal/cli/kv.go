package cli

import (
	"context"
	"encoding/base64"
	"io"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
)

func (a *app) kvCommand() *cobra.Command {
	return noun("kv", "Read and write versioned keys", a.kvPut(), a.kvGet(), a.kvDelete(), a.kvList())
}

func (a *app) showKVs(v any, keysOnly bool, list ...*pb.KeyValue) error {
	g := newGrid("KEY", "VERSION", "REVISION", "VALUE")
	if keysOnly {
		g.head = g.head[:3]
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
	c := &cobra.Command{
		Use: "put KEY VALUE", Short: "Write a value; VALUE - reads it from standard input",
		Example: `  stave kv put config/mode ready
  stave kv put config/mode ready --expect-version 0   # only if the key is not there`,
		RunE: func(c *cobra.Command, args []string) error {
			r.Key, r.Value = args[0], []byte(args[1])
			if args[1] == "-" { // this may take longer than a call
				var err error
				if r.Value, err = io.ReadAll(io.LimitReader(a.in, api.MaxCommandBytes+1)); err != nil {
					return local("read value: %w", err)
				}
			}
			if !utf8.ValidString(r.Key) {
				return usagef("key %q is not valid UTF-8", r.Key)
			}
			return a.call(c.Context(), func(ctx context.Context, s *connection) error {
				w, err := s.kv.Put(ctx, &r)
				if err != nil {
					return err
				}
				g := newGrid("KEY", "VERSION", "REVISION")
				g.add(r.GetKey(), w.GetResult().GetVersion(), w.GetResult().GetRevision())
				return a.show(w, g)
			})
		},
	}
	optional(c.Flags(), c.Flags().Uint64Var, &r.ExpectedVersion, "expect-version", 0, "refuse unless the key has this version; 0: is not there")
	return c
}

func (a *app) kvGet() *cobra.Command {
	var raw bool
	c := a.verb(&cobra.Command{
		Use: "get KEY", Short: "Show a key",
		Example: "  stave kv get config/mode --raw",
	}, func(ctx context.Context, s *connection, args []string) error {
		if raw && a.json() {
			return usagef("--raw and -o json exclude each other")
		}
		r, err := s.kv.Get(ctx, &pb.GetRequest{Consistency: a.read(), Key: args[0], Text: !raw})
		if err != nil {
			return err
		}
		if raw {
			return a.print(string(r.GetKeyValue().GetValue()))
		}
		return a.showKVs(r, false, r.GetKeyValue())
	})
	c.Flags().BoolVar(&raw, "raw", false, "print the bytes of the value and nothing else")
	return c
}

func (a *app) kvDelete() *cobra.Command {
	var r pb.DeleteRequest
	c := a.verb(&cobra.Command{
		Use: "delete KEY", Short: "Remove a key",
		Example: "  stave kv delete config/mode --if-exists",
	}, func(ctx context.Context, s *connection, args []string) error {
		r.Key = args[0]
		return a.showResult(s.kv.Delete(ctx, &r))
	})
	optional(c.Flags(), c.Flags().Uint64Var, &r.ExpectedVersion, "expect-version", 0, "refuse unless the key has this version")
	c.Flags().BoolVar(&r.IfExists, "if-exists", false, "succeed if the key is not there")
	return c
}

func (a *app) kvList() *cobra.Command {
	var r pb.ListRequest
	c := a.verb(&cobra.Command{
		Use: "list [PREFIX]", Short: "List keys in byte order, from one state",
		Example: "  stave kv list config/ --limit 10",
	}, func(ctx context.Context, s *connection, args []string) error {
		r.Consistency, r.Prefix, r.Text = a.read(), optionalArg(args), !r.KeysOnly
		list, err := collect[pb.ListResponse](ctx, s, pb.KV_List_FullMethodName, &r)
		if err != nil {
			return err
		}
		return a.showKVs(list, r.KeysOnly, list.GetKeyValues()...)
	})
	c.Flags().StringVar(&r.From, "from", "", "first key wanted")
	c.Flags().Uint64Var(&r.Limit, "limit", 0, "how many at most; 0: all")
	c.Flags().BoolVar(&r.KeysOnly, "keys-only", false, "leave the values out")
	return c
}
