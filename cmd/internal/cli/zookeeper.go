package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func (a *app) zookeeperCommand() *cobra.Command {
	return commandGroup("zookeeper", "Inspect and repair znodes, and move them from or to ZooKeeper",
		a.zookeeperList(), a.zookeeperGet(), a.zookeeperCreate(), a.zookeeperSet(), a.zookeeperSetACL(), a.zookeeperDelete(),
		a.zookeeperCloseSession(), a.zookeeperMigrate(), a.zookeeperImport(), a.zookeeperExport(), a.zookeeperCopy())
}

func (a *app) zookeeperList() *cobra.Command {
	var r pb.ListZnodesRequest
	c := a.subcommand(&cobra.Command{
		Use: "list [PATH]", Short: "List the children of a znode at a single revision",
		Annotations: readsCluster(),
		Long:        "List the children of a znode, by default those of the root. This requires the operator role.",
		Example: `  stave zookeeper list /fluss
  stave zookeeper list /fluss/metadata --recursive --limit 100`,
	}, func(ctx context.Context, s *connection, args []string) error {
		r.Consistency = a.readConsistency()
		r.Path = optionalArg(args)
		list, err := collect[pb.ListZnodesResponse](ctx, s, pb.Znodes_ListZnodes_FullMethodName, &r)
		if err != nil {
			return err
		}
		g := newGrid("PATH", "MODE", "VERSION", "CHILDREN", "BYTES")
		for _, z := range list.GetZnodes() {
			stat := z.GetStat()
			g.add(z.GetPath(), enumText(z.GetMode(), "unknown"), stat.GetVersion(), stat.GetChildren(), stat.GetDataLength())
		}
		return a.show(list, g)
	})

	c.Flags().StringVar(&r.From, "from", "", "start listing at this path")
	c.Flags().Uint64Var(&r.Limit, "limit", 0, "maximum number of results (0 is unlimited)")
	c.Flags().BoolVarP(&r.Recursive, "recursive", "R", false, "list all descendants, ordered by depth")
	return c
}

// shownDataBytes is the maximum size of znode data that 'zookeeper get' prints in table output.
const shownDataBytes = 4096

func (a *app) zookeeperGet() *cobra.Command {
	var raw bool
	c := a.subcommand(&cobra.Command{
		Use: "get PATH", Short: "Show the data, metadata and ACL of a znode",
		Annotations: readsCluster(),
		Long: `Show the data, metadata and ACL of a znode. This requires the operator role.

The table only shows data that is text of at most 4 KiB. Use --raw or -o json for other data.`,
		Example: `  stave zookeeper get /fluss/coordinators/active
  stave zookeeper get /app/state --raw > state.bin`,
	}, func(ctx context.Context, s *connection, args []string) error {
		if raw && a.json() {
			return usagef("--raw cannot be combined with -o json")
		}

		req := &pb.GetZnodeRequest{Consistency: a.readConsistency(), Path: args[0]}
		if !raw && !a.json() {
			req.DataLimit = new(uint32(shownDataBytes))
		}

		r, err := pb.NewZnodesClient(s).GetZnode(ctx, req)
		switch data := r.GetZnode().GetData(); {
		case err != nil:
			return err
		case !raw:
			return a.show(r, znodeFacts(r.GetZnode()))
		case isTerminal(a.out) && !isText(data):
			return usagef("the data of %s is binary: redirect the output to a file or a pipe", args[0])
		default:
			return a.print(string(data))
		}
	})

	c.Flags().BoolVar(&raw, "raw", false, "print only the raw bytes of the data")
	return c
}

func znodeFacts(z *pb.Znode) *grid {
	s := z.GetStat()
	g := newGrid()
	change := func(ms, zxid int64) string {
		return fmt.Sprintf("%s, zxid %#x", time.UnixMilli(ms).UTC().Format(time.RFC3339), zxid)
	}
	g.add("path", z.GetPath())
	g.add("mode", enumText(z.GetMode(), "unknown"))
	if s.GetEphemeralOwner() != 0 {
		g.add("session", fmt.Sprintf("%#x", s.GetEphemeralOwner()))
	}
	if z.GetTtlMs() != 0 {
		g.add("ttl", time.Duration(z.GetTtlMs())*time.Millisecond)
	}

	g.add("created", change(s.GetCreateTimeMs(), s.GetCzxid()))
	g.add("modified", change(s.GetUpdateTimeMs(), s.GetMzxid()))
	g.add("version", s.GetVersion())
	g.add("children", fmt.Sprintf("%d (version %d, zxid %#x)", s.GetChildren(), s.GetChildVersion(), s.GetPzxid()))
	g.add("acl version", s.GetAclVersion())
	for _, entry := range z.GetAcl() {
		g.add("acl", entry.GetScheme()+":"+entry.GetId()+":"+permissionLetters(entry.GetPermissions()))
	}

	g.add("data", dataText(z))
	return g
}

// permissionLetters formats permissions as zkCli does.
func permissionLetters(permissions int32) (letters string) {
	for _, letter := range "cdrwa" {
		if permissions&permissionBit(letter) != 0 {
			letters += string(letter)
		}
	}
	return letters
}

// permissionBit returns the bit for one of the letters cdrwa.
func permissionBit(letter rune) int32 { return 1 << strings.IndexRune("rwcda", letter) }

func dataText(z *pb.Znode) string {
	switch size := z.GetStat().GetDataLength(); {
	case z.GetNullData():
		return "(null)"
	case size > shownDataBytes:
		return fmt.Sprintf("(%d bytes; use --raw to read them)", size)
	case !isText(z.GetData()):
		return fmt.Sprintf("(%d bytes of binary data; use --raw to read them)", size)
	}
	return cmp.Or(string(z.GetData()), "(empty)")
}

// isText reports whether data is UTF-8 without control characters other than tabs and line breaks.
func isText(data []byte) bool {
	isBinary := func(r rune) bool { return unicode.IsControl(r) && !strings.ContainsRune("\t\r\n", r) }
	return utf8.Valid(data) && !strings.ContainsFunc(string(data), isBinary)
}
