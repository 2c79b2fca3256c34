package znodes

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/syscmd"
)

const (
	repairHelp = "\n\nThe command requires the operator role, ignores ACLs, triggers watches, and is audited."
	aclHelp    = "An ACL entry is SCHEME:ID:PERMISSIONS, with any of the letters cdrwa, as in zkCli."
	// A recursive command sends requests of about repairBatchBytes, and lists a changing subtree up to
	// repairRounds times.
	repairBatchBytes = 256 << 10
	repairRounds     = 10
)

// aclSeparator matches a comma between two entries. An x509 subject also contains commas.
var aclSeparator = regexp.MustCompile(`(:[cdrwa]*),([a-z0-9]+:)`)

func parseACL(entries []string) (acl []*pb.ZnodeACL, err error) {
	onePerLine := aclSeparator.ReplaceAllString(strings.Join(entries, "\n"), "$1\n$2")
	for entry := range strings.Lines(onePerLine) {
		entry = strings.TrimSuffix(entry, "\n")
		scheme, rest, _ := strings.Cut(entry, ":")
		i := strings.LastIndexByte(rest, ':')
		if i < 0 || strings.Trim(rest[i+1:], "cdrwa") != "" {
			return nil, command.Usagef("invalid ACL entry %q: want SCHEME:ID:PERMISSIONS, such as world:anyone:cdrwa", entry)
		}

		e := &pb.ZnodeACL{Scheme: scheme, Id: rest[:i]}
		if scheme == znode.SchemeDigest && !hasPasswordHash(e.GetId()) {
			return nil, command.Usagef(
				"invalid digest entry: want digest:USER:BASE64(SHA1(USER:PASSWORD)):PERMISSIONS, not a password")
		}

		for _, letter := range rest[i+1:] {
			e.Permissions |= permissionBit(letter)
		}
		acl = append(acl, e)
	}
	return acl, nil
}

// hasPasswordHash reports whether the ID of a digest entry ends in a hash, and not in a password.
func hasPasswordHash(id string) bool {
	const sha1Bytes = 20
	_, encoded, _ := strings.Cut(id, ":")
	hash, err := base64.StdEncoding.DecodeString(encoded)
	return err == nil && len(hash) >= sha1Bytes
}

func repair(ctx context.Context, inv *command.Invocation, conn *command.Connection, op *pb.ZnodeOp) error {
	resp, err := pb.NewZnodesClient(conn).RepairZnodes(ctx, &pb.RepairZnodesRequest{Ops: []*pb.ZnodeOp{op}})
	if err != nil {
		return err
	}
	return inv.ShowResult(resp)
}

func zookeeperCreate(inv *command.Invocation) *cobra.Command {
	var entries []string
	c := inv.Subcommand(&cobra.Command{
		Use: "create PATH [DATA]", Short: "Create a persistent znode",
		Long: "Create a persistent znode. If DATA is -, it is read from standard input. By default, the znode\n" +
			"gets the ACL of its parent.\n" + aclHelp + repairHelp,
		Example: "  stave zookeeper create /fluss --acl sasl:fluss:cdrwa",
	}, func(ctx context.Context, conn *command.Connection, args []string) (err error) {
		op := &pb.ZnodeOp{Type: pb.ZnodeOpType_ZNODE_OP_TYPE_CREATE, Path: args[0]}
		op.Data, err = inv.ReadValue(command.OptionalArg(args[1:]), znode.MaxDataBytes)
		if err != nil {
			return err
		}
		op.Acl, err = parseACL(entries)
		if err != nil {
			return err
		}
		if parent, _ := znode.Parent(args[0]); op.Acl == nil && znode.ValidPath(parent) {
			r, err := pb.NewZnodesClient(conn).GetZnode(ctx, &pb.GetZnodeRequest{Path: parent, DataLimit: new(uint32(0))})
			op.Acl = r.GetZnode().GetAcl()
			if errors.Is(err, catalog.ErrZnodeNotExist) && parent == "/" { // no znode exists yet
				op.Acl, err = parseACL([]string{"world:anyone:cdrwa"})
			}
			if err != nil {
				return err
			}
		}
		return repair(ctx, inv, conn, op)
	})

	c.Flags().StringArrayVar(&entries, "acl", nil, "ACL `ENTRY` of the new znode (can be repeated)")
	return c
}

func zookeeperSet(inv *command.Invocation) *cobra.Command {
	op := &pb.ZnodeOp{Type: pb.ZnodeOpType_ZNODE_OP_TYPE_SET_DATA}
	c := inv.Subcommand(&cobra.Command{
		Use: "set PATH DATA", Short: "Replace the data of a znode",
		Long:    "Replace the data of a znode. If DATA is -, it is read from standard input." + repairHelp,
		Example: "  stave zookeeper set /app/mode maintenance --expect-version 3",
	}, func(ctx context.Context, conn *command.Connection, args []string) (err error) {
		op.Path = args[0]
		op.Data, err = inv.ReadValue(args[1], znode.MaxDataBytes)
		if err != nil {
			return err
		}
		return repair(ctx, inv, conn, op)
	})
	f := c.Flags()
	command.OptionalFlag(f, f.Int32Var, &op.ExpectedVersion, "expect-version", 0, "fail unless the znode has this version")
	return c
}

func zookeeperSetACL(inv *command.Invocation) *cobra.Command {
	var recursive bool
	c := inv.Job(&cobra.Command{
		Use: "set-acl PATH ENTRY ...", Short: "Replace the ACL of a znode or a subtree",
		Long: "Replace the ACL of a znode. With --recursive, also replace those of its descendants, other\n" +
			"than /zookeeper. That is not atomic; if it is interrupted, run it again.\n" + aclHelp + repairHelp,
		Example: `  stave zookeeper set-acl / world:anyone:cdrwa
  stave zookeeper set-acl /fluss sasl:fluss:cdrwa world:anyone:r --recursive`,
	}, func(ctx context.Context, conn *command.Connection, args []string) (err error) {
		op := &pb.ZnodeOp{Type: pb.ZnodeOpType_ZNODE_OP_TYPE_SET_ACL, Path: args[0]}
		op.Acl, err = parseACL(args[1:])
		if err != nil {
			return err
		}
		if recursive {
			return repairSubtree(ctx, inv, conn, op)
		}
		return repair(ctx, inv, conn, op)
	})

	c.Flags().BoolVarP(&recursive, "recursive", "R", false, "also change all descendants")
	return c
}

func zookeeperDelete(inv *command.Invocation) *cobra.Command {
	var recursive, yes bool
	op := &pb.ZnodeOp{Type: pb.ZnodeOpType_ZNODE_OP_TYPE_DELETE}
	c := inv.Job(&cobra.Command{
		Use: "delete PATH", Short: "Delete a znode or a subtree",
		Long: "Delete a znode. With --recursive, first delete its descendants. That is not atomic; if it\n" +
			"is interrupted, run it again." + repairHelp,
		Example: "  stave zookeeper delete /old-app --recursive",
		PreRunE: func(c *cobra.Command, args []string) error {
			question := fmt.Sprintf("Only a backup can bring back %q and its descendants. Delete them?", args[0])
			return inv.Confirm(c.Context(), yes || !recursive || !inv.IsInteractive(), question)
		},
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		op.Path = args[0]
		switch {
		case !recursive || znode.IsSystem(op.Path): // the server rejects the second case
			return repair(ctx, inv, conn, op)
		case op.ExpectedVersion != nil:
			return command.Usagef("--expect-version cannot be combined with --recursive")
		}
		return repairSubtree(ctx, inv, conn, op)
	})

	f := c.Flags()
	f.BoolVarP(&recursive, "recursive", "R", false, "also delete all descendants")
	f.BoolVar(&yes, "yes", false, "with --recursive, do not prompt in a terminal")
	command.OptionalFlag(f, f.Int32Var, &op.ExpectedVersion, "expect-version", 0, "fail unless the znode has this version")
	return c
}

// repairSubtree applies an operation to a znode and its descendants. Clients may create znodes in the
// meantime, so it repeats a deletion that meets one, and an ACL change until all descendants have the ACL.
func repairSubtree(ctx context.Context, inv *command.Invocation, conn *command.Connection, root *pb.ZnodeOp) error {
	deleting := root.GetType() == pb.ZnodeOpType_ZNODE_OP_TYPE_DELETE
	changed := 0
	var done *pb.WriteResponse
	for round := 1; ; round++ {
		ops, err := listSubtreeOps(ctx, inv, conn, root, deleting || changed == 0)
		if err != nil && round > 1 {
			return interrupted(err)
		}
		if err != nil {
			return err
		}
		if len(ops) == 0 {
			break
		}
		if round > repairRounds {
			return &catalog.Error{Code: catalog.ErrZnodeConflict, Message: fmt.Sprintf(
				"clients keep creating znodes with another ACL, such as %.128s; stop them and run the command again",
				ops[0].GetPath())}
		}
		if deleting {
			slices.Reverse(ops) // the list is ordered by depth
		}

		done, err = sendRepairs(ctx, conn, ops)
		if errors.Is(err, catalog.ErrZnodeConflict) && round < repairRounds {
			continue
		}
		if err != nil && (round > 1 || done != nil) {
			return interrupted(err)
		}
		if err != nil {
			return err
		}

		changed += len(ops)
		if deleting {
			break
		}
	}

	g := command.NewGrid("ZNODES", "REVISION")
	g.Add(changed, done.GetHeader().GetRevision())
	return inv.Show(done, g)
}

func interrupted(err error) error {
	return command.Interrupted(err, "some znodes may be changed already; run the command again")
}

// listSubtreeOps repeats an operation for the descendants of its znode. Unless all is true, it omits the znode itself
// and the descendants that already have the operation's ACL.
func listSubtreeOps(
	ctx context.Context, inv *command.Invocation, conn *command.Connection, root *pb.ZnodeOp, all bool,
) (ops []*pb.ZnodeOp, err error) {
	if all {
		ops = append(ops, root)
	}

	req := &pb.ListZnodesRequest{Path: root.GetPath(), Recursive: true}
	for page, err := range command.Pages(ctx, inv, pb.NewZnodesClient(conn).ListZnodes, req) {
		if err != nil {
			return nil, err
		}
		ops = append(ops, descendantOps(root, page.GetZnodes(), all)...)
	}
	return ops, nil
}

func descendantOps(root *pb.ZnodeOp, descendants []*pb.Znode, all bool) (ops []*pb.ZnodeOp) {
	for _, z := range descendants {
		if znode.IsZooKeeperPath(z.GetPath()) && !znode.IsZooKeeperPath(root.GetPath()) {
			continue // /zookeeper only changes if the user names it
		}
		hasACL := containsACL(z.GetAcl(), root.GetAcl()) && containsACL(root.GetAcl(), z.GetAcl())
		if all || !hasACL {
			ops = append(ops, &pb.ZnodeOp{Type: root.GetType(), Path: z.GetPath(), Acl: root.GetAcl()})
		}
	}
	return ops
}

// containsACL reports whether acl has all of the entries.
func containsACL(acl, entries []*pb.ZnodeACL) bool {
	for _, entry := range entries {
		if !slices.ContainsFunc(acl, func(e *pb.ZnodeACL) bool { return proto.Equal(e, entry) }) {
			return false
		}
	}
	return true
}

// sendRepairs sends operations in batches. Even after an error, it returns the last response.
func sendRepairs(ctx context.Context, conn *command.Connection, ops []*pb.ZnodeOp) (done *pb.WriteResponse, err error) {
	for len(ops) > 0 {
		n := 0
		for size := 0; n < min(len(ops), syscmd.MaxImportZnodes) && size < repairBatchBytes; n++ {
			size += proto.Size(ops[n])
		}
		r, err := pb.NewZnodesClient(conn).RepairZnodes(ctx, &pb.RepairZnodesRequest{Ops: ops[:n], IfExists: true})
		if err != nil {
			return done, err
		}
		done = r
		ops = ops[n:]
	}
	return done, nil
}

func zookeeperCloseSession(inv *command.Invocation) *cobra.Command {
	return inv.Subcommand(&cobra.Command{
		Use: "close-session ID", Short: "Close a ZooKeeper session and delete its ephemeral znodes",
		Long: `Close a ZooKeeper session and delete its ephemeral znodes. 'stave zookeeper get' shows the
session of an ephemeral znode. Another client can then take the session's locks at once,
even if its owner is still running, so stop the owner first if you can.` + repairHelp,
		Example: "  stave zookeeper close-session 0x2a",
	}, func(ctx context.Context, conn *command.Connection, args []string) error {
		id, err := strconv.ParseUint(args[0], 0, 64)
		if err != nil || id == 0 {
			return command.Usagef("invalid session ID %q: want a number such as 0x2a", args[0])
		}
		done, err := conn.Cluster.UnregisterClient(ctx, &pb.UnregisterClientRequest{ClientId: id, Zookeeper: true})
		if errors.Is(err, catalog.ErrSessionExpired) {
			return &catalog.Error{Code: catalog.ErrSessionExpired, Message: "no ZooKeeper session has the ID " + args[0]}
		}
		if err != nil {
			return err
		}
		return inv.ShowResult(done)
	})
}
