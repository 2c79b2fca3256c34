package cli

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"path"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func (a *app) debugCommand() *cobra.Command {
	return noun("debug", "Collect what is needed to find a fault", a.debugCollect())
}

func (a *app) debugCollect() *cobra.Command {
	return &cobra.Command{
		Use: "collect [FILE]", Short: "Write an archive about every node, for the maintainers",
		Long: `Write an archive with the status, conditions, activity, metrics, goroutines, build and
last log lines of every node that answers; its index.json names what is missing, and why.
It holds no keys, values, rows, certificates or tokens. Names of tables, partitions and
clients may be in conditions and in the log. FILE is stave-debug-TIME.tar.gz by default; -
is standard output.

It takes the right 'operator'.`,
		Example: "  stave debug collect",
		RunE: func(c *cobra.Command, args []string) error {
			now := time.Now().UTC()
			name := "stave-debug-" + now.Format("20060102T150405Z")
			file := name + ".tar.gz"
			if len(args) == 1 {
				file = args[0]
			}
			if file == "-" && terminal(a.out) {
				return usagef("an archive is binary and does not go to a terminal: name a file, or send the output to one")
			}
			nodes, err := a.collect(c.Context())
			if err != nil {
				return err
			}
			index := debugIndex{Time: now, Collector: readVersion(), Nodes: nodes}
			write := func(w io.Writer) error { return index.write(w, name) }
			if file == "-" {
				return a.writeOut(write)
			}
			if err := writeFile(file, write); err != nil {
				return err
			}
			a.notice("%s is written: look at it before you hand it on", file)
			g := newGrid("NODE", "ADDRESS", "FILES", "MISSING")
			for _, n := range nodes {
				g.add(n.Node, n.Address, len(n.Files), strings.Join(n.Missing, "; "))
			}
			return a.show(index, g)
		},
	}
}

// debugIndex is index.json of an archive.
type debugIndex struct {
	Time      time.Time    `json:"time"`
	Collector buildVersion `json:"collector"`
	Nodes     []debugNode  `json:"nodes"`
}

// debugNode is the data from the node at one address.
type debugNode struct {
	// Node is the node's id, empty if it is unknown.
	Node    string   `json:"node"`
	Address string   `json:"address"`
	Files   []string `json:"files"`
	// Missing has one line with the reason for each missing file.
	Missing []string `json:"missing"`

	texts []string // of Files
}

// collect reads from each endpoint and each member of the cluster, one after the other. It fails if
// none of them answers.
func (a *app) collect(ctx context.Context) ([]debugNode, error) {
	var st *pb.StatusResponse
	if err := a.call(ctx, func(ctx context.Context, s *connection) (err error) {
		st, err = s.cluster.Status(ctx, &pb.StatusRequest{})
		return err
	}); err != nil {
		return nil, err
	}
	type target struct{ id, addr string }
	var members, targets []target
	ids := map[string]string{}
	for _, m := range st.GetMembers() {
		to := target{m.GetMember().GetNodeId(), m.GetMember().GetApiAddress()}
		ids[to.addr], members = to.id, append(members, to)
	}
	endpoints, _ := a.addresses()
	for _, addr := range endpoints {
		if !strings.HasPrefix(addr, "dns:") { // a DNS name stands for several nodes
			targets = append(targets, target{ids[addr], addr})
		}
	}
	var out []debugNode
	var first error
	asked, answered := map[target]bool{}, map[string]bool{}
	for _, to := range append(targets, members...) {
		if asked[to] || answered[to.id] {
			continue
		}
		asked[to] = true
		n, err := a.diagnose(ctx, to.id, to.addr)
		switch {
		case err != nil:
			first = cmp.Or(first, err)
		case answered[n.Node]:
			continue
		default:
			answered[n.Node] = true
		}
		out = append(out, n)
	}
	if len(answered) == 0 {
		return nil, first
	}
	return out, ctx.Err()
}

// diagnose reads from the node at one address, and from no other node.
func (a *app) diagnose(ctx context.Context, id, addr string) (debugNode, error) {
	n := debugNode{Node: id, Address: addr, Files: []string{}, Missing: []string{}}
	dial := a.dial
	if dial == nil {
		dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "tcp", addr)
		}
	}
	alone := *a
	alone.endpoints = []string{addr}
	alone.dial = func(ctx context.Context, to string) (net.Conn, error) {
		if to != addr {
			return nil, fmt.Errorf("%s is another node", to)
		}
		return dial(ctx, to)
	}
	if addr == "" {
		err := fmt.Errorf("member %s has not announced yet where it is", id)
		n.Missing = append(n.Missing, "everything: "+err.Error())
		return n, err
	}
	err := alone.call(ctx, func(ctx context.Context, s *connection) error {
		r, err := s.cluster.Diagnostics(ctx, &pb.DiagnosticsRequest{})
		if err != nil {
			return err
		}
		n.Node = r.GetNodeId()
		for _, f := range r.GetFiles() {
			if f.GetError() != "" {
				n.Missing = append(n.Missing, f.GetName()+": "+f.GetError())
				continue
			}
			n.Files, n.texts = append(n.Files, f.GetName()), append(n.texts, f.GetText())
		}
		return nil
	})
	if err != nil {
		n.Missing = append(n.Missing, "everything: "+err.Error())
	}
	return n, err
}

// write writes the archive. All its files are in the directory dir.
func (x debugIndex) write(w io.Writer, dir string) error {
	zip := gzip.NewWriter(w)
	files := tar.NewWriter(zip)
	add := func(text string, names ...string) error {
		for i, name := range names { // the names come from the nodes
			names[i] = path.Clean("/" + name)
		}
		name := path.Join(append([]string{dir}, names...)...)
		if err := files.WriteHeader(&tar.Header{Name: name, Mode: 0o644, Size: int64(len(text)), ModTime: x.Time}); err != nil {
			return err
		}
		_, err := io.WriteString(files, text)
		return err
	}
	index, err := json.MarshalIndent(x, "", "  ")
	if err == nil {
		err = add(string(index)+"\n", "index.json")
	}
	for _, n := range x.Nodes {
		for i, name := range n.Files {
			if err == nil {
				err = add(n.texts[i], n.Node, name)
			}
		}
	}
	return errors.Join(err, files.Close(), zip.Close())
}
