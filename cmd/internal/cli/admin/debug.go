package admin

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// DebugCommand returns 'stave debug'.
func DebugCommand(inv *command.Invocation) *cobra.Command {
	return command.Group("debug", "Collect diagnostic information", debugCollect(inv))
}

func debugCollect(inv *command.Invocation) *cobra.Command {
	return &cobra.Command{
		Use: "collect [FILE]", Short: "Collect diagnostics from all nodes into an archive",
		Long: `Write an archive with the status, conditions, activity, metrics, goroutines, build
information and recent log lines of every reachable node. Its index.json lists anything
that could not be collected, with the reason.

The archive contains no keys, values, rows, certificates or tokens. Conditions and logs may
include the names of tables, partitions and clients.

FILE defaults to stave-debug-TIME.tar.gz. Use - for standard output. This command requires
the operator role or, if the cluster has no leader, the certificate of the node.`,
		Example: "  stave debug collect",
		RunE: func(c *cobra.Command, args []string) error {
			now := time.Now().UTC()
			name := "stave-debug-" + now.Format("20060102T150405Z")
			file := name + ".tar.gz"
			if len(args) == 1 {
				file = args[0]
			}
			if file == "-" && command.IsTerminal(inv.Stdout) {
				return command.Usagef("cannot write a binary archive to a terminal: specify a file or redirect the output")
			}

			nodes, err := collectDiagnostics(c.Context(), inv)
			if err != nil {
				return err
			}

			index := debugIndex{Time: now, Collector: readVersion(), Nodes: nodes}
			write := func(w io.Writer) error { return index.write(w, name) }
			if file == "-" {
				return inv.WriteOut(write)
			}
			if err := command.WriteFile(file, write); err != nil {
				return err
			}

			inv.Notice("wrote %s: review its contents before sharing it", file)
			g := command.NewGrid("NODE", "ADDRESS", "FILES", "MISSING")
			for _, n := range nodes {
				g.Add(n.Node, n.Address, len(n.Files), strings.Join(n.Missing, "; "))
			}
			return inv.Show(index, g)
		},
	}
}

// debugIndex is the content of index.json in a debug archive.
type debugIndex struct {
	Time      time.Time    `json:"time"`
	Collector buildVersion `json:"collector"`
	Nodes     []debugNode  `json:"nodes"`
}

// debugNode holds the diagnostics collected from one address.
type debugNode struct {
	// Node is the node ID, or empty if it is unknown.
	Node    string   `json:"node"`
	Address string   `json:"address"`
	Files   []string `json:"files"`
	// Missing lists the files that could not be collected, each with the reason.
	Missing []string `json:"missing"`

	texts []string // contents of the files listed in Files
}

// collectDiagnostics queries each endpoint and each cluster member in turn. It fails only if none of them
// responds.
func collectDiagnostics(ctx context.Context, inv *command.Invocation) ([]debugNode, error) {
	var st *pb.StatusResponse
	if err := inv.Call(ctx, func(ctx context.Context, conn *command.Connection) (err error) {
		st, err = conn.Cluster.Status(ctx, &pb.StatusRequest{})
		return err
	}); err != nil {
		return nil, err
	}

	endpoints, _ := inv.ResolveEndpoints()
	var out []debugNode
	var failure error
	queried := map[debugTarget]bool{}
	responded := map[string]bool{}
	for _, to := range debugTargets(endpoints, st) {
		if queried[to] || responded[to.id] {
			continue
		}

		queried[to] = true
		n, err := diagnose(ctx, inv, to.id, to.addr)
		switch {
		case err != nil:
			if failure == nil || errors.Is(failure, client.ErrNoNode) { // a node's response says more than a dial error
				failure = err
			}
		case responded[n.Node]: // another address of the same node
			continue
		default:
			responded[n.Node] = true
		}
		out = append(out, n)
	}

	if len(responded) == 0 {
		return nil, failure
	}
	return out, ctx.Err()
}

// debugTarget is an address to collect diagnostics from.
type debugTarget struct {
	id   string // empty if no member advertises the address
	addr string
}

// debugTargets returns the endpoints, followed by the members.
func debugTargets(endpoints []string, st *pb.StatusResponse) []debugTarget {
	var members []debugTarget
	ids := map[string]string{}
	for _, m := range st.GetMembers() {
		member := debugTarget{id: m.GetMember().GetNodeId(), addr: m.GetMember().GetApiAddress()}
		ids[member.addr] = member.id
		members = append(members, member)
	}

	var targets []debugTarget
	for _, addr := range endpoints {
		if !strings.HasPrefix(addr, "dns:") { // a DNS name resolves to several nodes
			targets = append(targets, debugTarget{id: ids[addr], addr: addr})
		}
	}
	return append(targets, members...)
}

// diagnose collects diagnostics from the node at addr, without failing over to another node.
func diagnose(ctx context.Context, inv *command.Invocation, id, addr string) (debugNode, error) {
	n := debugNode{Node: id, Address: addr, Files: []string{}, Missing: []string{}}
	if addr == "" {
		err := fmt.Errorf("member %s has not advertised its API address yet", id)
		n.Missing = append(n.Missing, "all files: "+err.Error())
		return n, err
	}

	err := inv.PinnedTo(addr).Call(ctx, func(ctx context.Context, conn *command.Connection) error {
		r, err := conn.Cluster.Diagnostics(ctx, &pb.DiagnosticsRequest{})
		if err != nil {
			return err
		}

		n.Node = r.GetNodeId()
		for _, f := range r.GetFiles() {
			if f.GetError() != "" {
				n.Missing = append(n.Missing, f.GetName()+": "+f.GetError())
				continue
			}
			n.Files = append(n.Files, f.GetName())
			n.texts = append(n.texts, f.GetText())
		}
		return nil
	})
	if err != nil {
		n.Missing = append(n.Missing, "all files: "+err.Error())
	}
	return n, err
}

// write writes the archive, with all files under the directory dir.
func (x debugIndex) write(w io.Writer, dir string) error {
	zip := gzip.NewWriter(w)
	files := tar.NewWriter(zip)
	if err := x.writeFiles(files, dir); err != nil {
		return err
	}
	if err := files.Close(); err != nil {
		return err
	}
	return zip.Close()
}

func (x debugIndex) writeFiles(files *tar.Writer, dir string) error {
	add := func(text string, names ...string) error {
		for i, name := range names { // the names come from the nodes and are not trusted
			names[i] = path.Clean("/" + name)
		}
		name := path.Join(append([]string{dir}, names...)...)
		header := &tar.Header{Name: name, Mode: 0o644, Size: int64(len(text)), ModTime: x.Time}
		if err := files.WriteHeader(header); err != nil {
			return err
		}
		_, err := io.WriteString(files, text)
		return err
	}

	index, err := json.MarshalIndent(x, "", "  ")
	if err != nil {
		return err
	}
	if err := add(string(index)+"\n", "index.json"); err != nil {
		return err
	}

	for _, n := range x.Nodes {
		for i, name := range n.Files {
			if err := add(n.texts[i], n.Node, name); err != nil {
				return err
			}
		}
	}
	return nil
}
