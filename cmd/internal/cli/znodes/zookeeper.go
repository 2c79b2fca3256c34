package znodes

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
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/plural"
)

// Command returns 'stave zookeeper'.
func Command(inv *command.Invocation) *cobra.Command {
	return command.Group("zookeeper", "Inspect and repair znodes, and move them from or to ZooKeeper", zookeeperList(inv),
		zookeeperGet(inv), zookeeperCreate(inv), zookeeperSet(inv), zookeeperSetACL(inv), zookeeperDelete(inv),
		zookeeperCloseSession(inv), zookeeperMigrate(inv), zookeeperImport(inv), zookeeperExport(inv), zookeeperCopy(inv))
}

func zookeeperList(inv *command.Invocation) *cobra.Command {
	var r pb.ListZnodesRequest
	c := inv.Job(&cobra.Command{
		Use: "list [PATH]", Short: "List the children of a znode at a single revision",
		Annotations: command.ReadsCluster(),
		Long:        "List the children of a znode, by default those of the root. This requires the operator role.",
		Example: `  stave zookeeper list /fluss
  stave zookeeper list /fluss/metadata --recursive --limit 100`,
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		r.Consistency = inv.ReadConsistency()
		r.Path = command.OptionalArg(args)
		g := command.NewGrid("PATH", "MODE", "VERSION", "CHILDREN", "BYTES")
		addRows := func(page *pb.ListZnodesResponse) {
			for _, z := range page.GetZnodes() {
				stat := z.GetStat()
				g.Add(z.GetPath(), command.EnumText(z.GetMode(), "unknown"), stat.GetVersion(), stat.GetChildren(),
					stat.GetDataLength())
			}
		}
		return command.ShowList(inv, command.Pages(ctx, inv, pb.NewZnodesClient(conn).ListZnodes, &r), g, addRows)
	})

	c.Flags().StringVar(&r.From, "from", "", "start listing at this path")
	c.Flags().Uint64Var(&r.Limit, "limit", 0, "maximum number of results (0 is unlimited)")
	c.Flags().BoolVarP(&r.Recursive, "recursive", "R", false, "list all descendants, ordered by depth")
	return c
}

// shownDataBytes is the maximum size of znode data that 'zookeeper get' prints in table output.
const shownDataBytes = 4096

func zookeeperGet(inv *command.Invocation) *cobra.Command {
	var raw bool
	c := inv.Subcommand(&cobra.Command{
		Use: "get PATH", Short: "Show the data, metadata and ACL of a znode",
		Annotations: command.ReadsCluster(),
		Long: `Show the data, metadata and ACL of a znode. This requires the operator role.

The table only shows data that is text of at most 4 KiB. Use --raw or -o json for other data.`,
		Example: `  stave zookeeper get /fluss/coordinators/active
  stave zookeeper get /app/state --raw > state.bin`,
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		if raw && inv.WantsJSON() {
			return command.Usagef("--raw cannot be combined with -o json")
		}

		req := &pb.GetZnodeRequest{Consistency: inv.ReadConsistency(), Path: args[0]}
		if !raw && !inv.WantsJSON() {
			req.DataLimit = new(uint32(shownDataBytes))
		}

		r, err := pb.NewZnodesClient(conn).GetZnode(ctx, req)
		switch data := r.GetZnode().GetData(); {
		case err != nil:
			return err
		case !raw:
			return inv.Show(r, znodeFacts(r.GetZnode()))
		case command.IsTerminal(inv.Stdout) && !isText(data):
			return command.Usagef("the data of %s is binary: redirect the output to a file or a pipe", args[0])
		default:
			return inv.Print(string(data))
		}
	})

	c.Flags().BoolVar(&raw, "raw", false, "print only the raw bytes of the data")
	return c
}

func znodeFacts(z *pb.Znode) *command.Grid {
	s := z.GetStat()
	g := command.NewGrid()
	change := func(ms, zxid int64) string {
		return fmt.Sprintf("%s, zxid %#x", time.UnixMilli(ms).UTC().Format(time.RFC3339), zxid)
	}
	g.Add("path", z.GetPath())
	g.Add("mode", command.EnumText(z.GetMode(), "unknown"))
	if s.GetEphemeralOwner() != 0 {
		g.Add("session", fmt.Sprintf("%#x", s.GetEphemeralOwner()))
	}
	if z.GetTtlMs() != 0 {
		g.Add("ttl", time.Duration(z.GetTtlMs())*time.Millisecond)
	}

	g.Add("created", change(s.GetCreateTimeMs(), s.GetCzxid()))
	g.Add("modified", change(s.GetUpdateTimeMs(), s.GetMzxid()))
	g.Add("version", s.GetVersion())
	g.Add("children", fmt.Sprintf("%d (version %d, zxid %#x)", s.GetChildren(), s.GetChildVersion(), s.GetPzxid()))
	g.Add("acl version", s.GetAclVersion())
	for _, entry := range z.GetAcl() {
		g.Add("acl", entry.GetScheme()+":"+entry.GetId()+":"+permissionLetters(entry.GetPermissions()))
	}

	g.Add("data", dataText(z))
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
		return fmt.Sprintf("(%s of binary data; use --raw to read them)", plural.Count(size, "byte"))
	}
	return cmp.Or(string(z.GetData()), "(empty)")
}

// isText reports whether data is UTF-8 without control characters other than tabs and line breaks.
func isText(data []byte) bool {
	isBinary := func(r rune) bool { return unicode.IsControl(r) && !strings.ContainsRune("\t\r\n", r) }
	return utf8.Valid(data) && !strings.ContainsFunc(string(data), isBinary)
}
