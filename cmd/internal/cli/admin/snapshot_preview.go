package admin

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/stavedb/stave/admin"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/plural"
	"github.com/stavedb/stave/snapshots"
)

// maxExamples is the number of names that a preview shows for each kind of loss.
const maxExamples = 5

// leavesWithoutRows is the effect on a table or partition whose rows were deleted after the snapshot.
const leavesWithoutRows = "has no rows for"

// restorePreview describes what a restore discards. It is the JSON output of 'stave snapshot restore --dry-run'.
type restorePreview struct {
	Losses []loss `json:"discarded"`
	// Unknown, if set, is the reason why the losses cannot be listed.
	Unknown string `json:"unknown,omitempty"`
}

// loss counts the objects of one kind that a restore removes or reverts.
type loss struct {
	Effect   string   `json:"effect"`
	Kind     string   `json:"kind"`
	Count    uint64   `json:"count,string"`
	Examples []string `json:"examples"`
}

// previewRestore compares a snapshot with the cluster's state. It fails if the cluster would reject the snapshot's
// source. A state that cannot be loaded does not prevent the restore, which may be its repair.
func previewRestore(
	ctx context.Context, inv *command.Invocation, conn *command.Connection, snapshot *state.State, asCopy bool,
) (restorePreview, error) {
	limited, cancel := inv.WithTimeout(ctx)
	defer cancel()
	status, err := conn.Cluster.Status(limited, &pb.StatusRequest{})
	if err != nil {
		return restorePreview{}, err
	}

	// The node's own state may lag behind the creation of the cluster, or behind a restore.
	if looksNew(status) {
		status, err = conn.Cluster.Status(limited, &pb.StatusRequest{Consistency: command.Linearizable()})
		if err != nil {
			return restorePreview{}, err
		}
	}

	source := snapshot.Cluster()
	switch {
	case status.GetCluster().GetAwaitsRestore() && asCopy:
		return restorePreview{Losses: []loss{}}, nil
	case status.GetCluster().GetAwaitsRestore():
		return restorePreview{}, command.Localf("this cluster was created with --await-restore: to replace the lost cluster "+
			"%s, pass the snapshot to 'stave recover', which also compares the backups and recovers the buckets; "+
			"to create a separate cluster, add --as-copy", source.ID)
	}

	current, err := loadState(ctx, conn)
	if err != nil {
		taken := timeText(int64(source.Wall))
		reason := fmt.Sprintf("cannot compare with the current state (%s); all changes after %s are lost", err, taken)
		return restorePreview{Losses: []loss{}, Unknown: reason}, nil
	}
	if err := current.CheckRestoreSource(snapshot, asCopy); err != nil {
		return restorePreview{}, err
	}
	return previewOf(current, snapshot), nil
}

// previewOf compares a state with the result of a restore, which keeps some of it, such as the successors of reshards.
func previewOf(current, snapshot *state.State) restorePreview {
	next := catalog.Incarnation{Number: max(current.Incarnation().Number, snapshot.Incarnation().Number) + 1}
	return compareStates(current, current.PrepareRestore(snapshot, next))
}

func timeText(unixMilli int64) string { return time.UnixMilli(unixMilli).UTC().Format(time.RFC3339) }

func loadState(ctx context.Context, conn *command.Connection) (*state.State, error) {
	var saved bytes.Buffer
	if _, err := admin.New(conn.Client).Backup(ctx, &saved, admin.BackupOptions{}); err != nil {
		return nil, command.APIError(err)
	}
	loaded, err := snapshots.Read(&saved, state.CurrentLevel)
	if err != nil {
		return nil, err
	}
	return loaded.State, nil
}

// compareStates lists the durable objects of current that the restored state lacks or has another version of, and
// those that return without their rows.
func compareStates(current, restored *state.State) restorePreview {
	p := restorePreview{Losses: []loss{}}
	for d := range current.Databases() {
		old, kept := restored.Database(d.Name)
		p.add("database", d.Name, kept, kept && old.Revision == d.Revision)
	}

	for t := range current.TablesByID() {
		if t.Dropped || t.Origin.IsPending() {
			continue
		}
		old, ok := restored.Table(t.Path)
		tableKept := ok && old.ID == t.ID && old.CreateTime == t.CreateTime
		p.add("table", t.Path, tableKept, tableKept && old.UpdateTime == t.UpdateTime && old.Epoch == t.Epoch)

		for partition := range current.Partitions(t.ID, "") {
			old, ok := restored.Partition(t.ID, partition.Name)
			name := t.Path + "/" + partition.Name
			kept := tableKept && ok && old.ID == partition.ID
			p.add("partition", name, kept, kept)
		}
	}

	p.addDeleted(restored)

	for kv := range current.KeyValues("") {
		if kv.Session == 0 {
			old, kept := restored.KeyValue(kv.Key)
			p.add("key", kv.Key, kept, kept && bytes.Equal(old.Value, kv.Value))
		}
	}

	for z := range current.Znodes() {
		if z.Owner == 0 && !znode.IsSystem(z.Path) {
			old, kept := restored.Znode(z.Path)
			p.add("znode", z.Path, kept, kept && old.Mzxid == z.Mzxid && old.ACLVersion == z.ACLVersion)
		}
	}
	return p
}

// addDeleted counts the tables and partitions whose buckets wait for an operator.
func (p *restorePreview) addDeleted(restored *state.State) {
	needsOperator := func(placement *catalog.Placement) bool {
		return placement.Len() > 0 && placement.Bucket(0).Recovery == catalog.RecoverManual
	}

	for t := range restored.Tables("") {
		if needsOperator(t.Placement) {
			p.count(leavesWithoutRows, "table", t.Path)
		}
		for partition := range restored.Partitions(t.ID, "") {
			if needsOperator(partition.Placement) {
				p.count(leavesWithoutRows, "partition", t.Path+"/"+partition.Name)
			}
		}
	}
}

// add counts an object, unless the snapshot has it unchanged.
func (p *restorePreview) add(kind, name string, kept, unchanged bool) {
	if unchanged {
		return
	}
	effect := "removes"
	if kept {
		effect = "reverts"
	}
	p.count(effect, kind, name)
}

func (p *restorePreview) count(effect, kind, name string) {
	i := slices.IndexFunc(p.Losses, func(l loss) bool { return l.Effect == effect && l.Kind == kind })
	if i < 0 {
		i = len(p.Losses)
		p.Losses = append(p.Losses, loss{Effect: effect, Kind: kind})
	}

	l := &p.Losses[i]
	l.Count++
	if len(l.Examples) < maxExamples {
		l.Examples = append(l.Examples, name)
	}
}

func (p *restorePreview) lines() (out []string) {
	if p.Unknown != "" {
		return []string{p.Unknown}
	}
	if len(p.Losses) == 0 {
		return []string{"the restore removes or reverts no database, table, partition, key or znode"}
	}

	for _, l := range p.Losses {
		var names []string
		for _, name := range l.Examples {
			names = append(names, strconv.Quote(name))
		}
		if l.Count > maxExamples {
			names = append(names, "...")
		}
		count := plural.Count(l.Count, l.Kind)
		line := fmt.Sprintf("the restore %s %s: %s", l.Effect, count, strings.Join(names, ", "))
		if l.Effect == leavesWithoutRows {
			line += "; they were deleted after the snapshot, and are not served until you drop them again, " +
				"or start them empty with 'stave recover --allow-empty'"
		}
		out = append(out, line)
	}
	return out
}

// show prints the result of a dry run.
func (p *restorePreview) show(inv *command.Invocation) error {
	if inv.WantsJSON() {
		return inv.Show(p, nil)
	}
	return inv.Print(strings.Join(p.lines(), "\n") + "\n")
}
