package cli

import (
	"fmt"
	"io"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// revisionOf returns the revision in a JSON response.
func revisionOf(t *testing.T, text string) uint64 {
	t.Helper()
	return message[pb.WriteResponse](t, text).GetResult().GetRevision()
}

// fill creates a database, a table, partitions and a key, and rescales the table. It returns the
// revisions before and after these changes.
func fill(t *testing.T, r runner) (before, after uint64) {
	t.Helper()
	before = revisionOf(t, r.must(t, "kv", "put", "first", "1", "-o", "json"))
	r.must(t, "database", "create", "shop")
	r.must(t, "table", "create", "shop.orders", "--column", "id INT", "--column", "dt STRING", "--partition-key",
		"dt", "--buckets", "4")
	r.must(t, "partition", "create", "shop.orders", "dt=1", "--and", "dt=2", "--and", "dt=3", "--and",
		"dt=4", "--and", "dt=5")
	r.must(t, "table", "rescale", "shop.orders", "--buckets", "8")
	after = revisionOf(t, r.must(t, "kv", "put", "last", "1", "-o", "json"))
	return before, after
}

// watchLines returns the output lines of a watch after removing revisions and times. It omits the
// background activity of clients and nodes.
func watchLines(out string) []string {
	var list []string
	for line := range strings.Lines(out) {
		fields := strings.SplitN(strings.TrimSpace(line), " ", 3)
		if len(fields) < 3 {
			list = append(list, line)
			continue
		}
		text := fields[2]
		if fields[1] == "Snapshot:" {
			text = fields[1] + " " + fields[2]
		}
		if !strings.HasPrefix(text, "RegisterClient:") && !strings.HasPrefix(text, "AnnounceMember:") {
			list = append(list, text)
		}
	}
	return list
}

var filled = []string{
	"CreateDatabase: + database shop",
	"CreateTable: + table shop.orders (id 0, 4 buckets, epoch 0)",
	"CreatePartitions: + partition dt=1 of shop.orders (id 0, 4 buckets); " +
		"+ partition dt=2 of shop.orders (id 1, 4 buckets); " +
		"+ partition dt=3 of shop.orders (id 2, 4 buckets); + partition dt=4 of shop.orders (id 3, 4 buckets); and 1 more",
	"RescaleTable: ~ table shop.orders (id 0, 8 buckets, epoch 1)",
	"PutKV: + key last (version 1)",
}

// A watch shows every change in its scope exactly once and in order, and exits at --until.
func TestWatch_Until(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	before, after := fill(t, r)
	span := []string{"--from", fmt.Sprint(before), "--until", fmt.Sprint(after)}
	for _, c := range []struct {
		name, scope string
		want        []string
	}{
		{"everything", "", filled},
		{"database", "shop", filled[:4]},
		{"table", "shop.orders", filled[1:4]},
		{"nothing", "other.orders", nil},
	} {
		t.Run(c.name, func(t *testing.T) {
			args := append([]string{"watch"}, span...)
			if c.scope != "" {
				args = append(args, c.scope)
			}
			if got := watchLines(r.must(t, args...)); !slices.Equal(got, c.want) {
				t.Errorf("watch %s:\n%s\nwant:\n%s", c.scope, strings.Join(got, "\n"), strings.Join(c.want, "\n"))
			}
		})
	}

	t.Run("json", func(t *testing.T) {
		last := before
		names := []string{}
		for line := range strings.Lines(r.must(t, append([]string{"watch", "shop.orders", "-o", "json"}, span...)...)) {
			e := message[pb.EventBatch](t, line)
			if e.Revision <= last || e.Revision > after || len(e.Changes) == 0 {
				t.Errorf("want a non-empty event with a revision greater than %d and at most %d, got %s", last, after, line)
			}
			last = e.Revision
			names = append(names, e.Command)
		}

		if want := []string{"CreateTable", "CreatePartitions", "RescaleTable"}; !slices.Equal(names, want) {
			t.Errorf("commands = %v, want %v", names, want)
		}
	})

	t.Run("snapshot", func(t *testing.T) {
		got := watchLines(r.must(t, "watch", "shop.orders", "--snapshot", "--until", fmt.Sprint(before)))
		if len(got) != 1 || !strings.HasPrefix(got[0],
			"Snapshot: + table shop.orders (id 0, 8 buckets, epoch 1); + partition dt=1") {
			t.Errorf("watch with --snapshot printed %q, want one snapshot line", got)
		}
	})

	t.Run("different incarnation", func(t *testing.T) {
		r.fails(t, command.ExitFailure, []string{"RESTORED"}, "watch", "--from", fmt.Sprintf("%d@1-00000000000000aa", before))
	})
}

// If --keep is set, a registration is renewed until the command is interrupted. The command fails
// with SESSION_EXPIRED once another registration replaces it.
func TestTablet_Keep(t *testing.T) {
	testkit.Slow(t)
	t.Parallel()
	synctest.Test(t, testKeep)
}

func testKeep(t *testing.T) {
	c := testcluster.Start(t, testcluster.Options{Size: 1})
	r := runner{endpoints: c.Endpoints(), dial: c.Dial}
	keep := func(id string) *backgroundCommand {
		b := r.background(t, "tablet", "register", id, "--listener", "h:"+id, "--ttl", "3s", "--keep")
		b.awaitText(t, "h:"+id)
		return b
	}

	kept := keep("1")
	lost := keep("2")
	r.must(t, "tablet", "register", "3", "--listener", "h:3", "--ttl", "3s")
	r.must(t, "tablet", "register", "2", "--listener", "h:2", "--ttl", "5m")
	if code := lost.wait(t); code != command.ExitFailure ||
		!strings.Contains(lost.errs.String(), "error: SESSION_EXPIRED: the lease of tablet server 2") {
		t.Errorf("the replaced registration exited with code %d, want a SESSION_EXPIRED error: %s", code, lost.errs.String())
	}

	live := func() map[int32]bool {
		out := map[int32]bool{}
		for _, s := range message[pb.ListServersResponse](t, r.must(t, "tablet", "list", "-o", "json")).GetServers() {
			out[s.GetServerId()] = s.Live
		}
		return out
	}

	testkit.AwaitState(t, "server 3 to expire", func() (bool, string) { return !live()[3], fmt.Sprint(live()) })
	if !live()[1] {
		t.Error("server 1 expired despite --keep")
	}

	if code := kept.end(t); code != command.ExitOK || strings.Contains(kept.errs.String(), "error:") {
		t.Errorf("the interrupted registration exited with code %d, want 0 and no error: %s", code, kept.errs.String())
	}
}

// A snapshot can be verified offline, and restoring it brings back its state.
func TestSnapshot(t *testing.T) {
	t.Chdir(t.TempDir())
	r, _ := newDev(t, 1)
	r.must(t, "database", "create", "shop")
	saved := decode[savedState](t, r.must(t, "snapshot", "save", "backup.stave", "-o", "json"))
	h := decode[snapshotHeader](t, runner{}.must(t, "snapshot", "verify", "backup.stave", "-o", "json"))
	if h.Revision != saved.Revision || h.Incarnation != saved.Incarnation || h.Rows.Databases != 1 {
		t.Errorf("verify reported %+v, which does not match the saved snapshot %+v", h, saved)
	}

	whole := testkit.Must(os.ReadFile("backup.stave"))(t)
	testkit.NoError(t, os.WriteFile("cut.stave", whole[:len(whole)-1], 0o600))
	cut := runner{}.run(t.Context(), "snapshot", "verify", "cut.stave", "-o", "json")
	if cut.code != command.ExitFailure || decode[snapshotHeader](t, cut.out) != h {
		t.Errorf("for a truncated file, verify returned %+v, want its header and a failure", cut)
	}

	if err := os.WriteFile("piped.stave", []byte(r.must(t, "snapshot", "save", "-")), 0o600); err != nil {
		t.Fatal(err)
	}

	runner{}.must(t, "snapshot", "verify", "piped.stave")
	if _, err := os.Stat("-"); err == nil {
		t.Error("a file named - was created")
	}

	r.must(t, "database", "create", "ads")
	r.fails(t, command.ExitUsage, []string{"backup.stave", "--yes"}, "snapshot", "restore", "backup.stave")
	for _, answer := range []string{"", "no\n", "y\n"} {
		var errs syncBuffer
		inv := r.invocation(io.Discard, &errs)
		inv.Stdin = strings.NewReader(answer)
		inv.AtTerminal = true
		if code := run(t.Context(), inv, []string{"snapshot", "restore", "backup.stave"}); code != command.ExitFailure ||
			!strings.Contains(errs.String(), "Type yes") {
			t.Errorf("with input %q, restore exited with code %d, want a prompt and a failure: %s", answer, code, errs.String())
		}
	}

	if got := message[pb.ListDatabasesResponse](t,
		r.must(t, "database", "list", "-o", "json")).GetDatabases(); len(got) != 2 {
		t.Errorf("unconfirmed restores changed the databases: %+v", got)
	}

	back := decode[restoreResult](t, r.must(t, "snapshot", "restore", "backup.stave", "--yes", "-o", "json"))
	if back.SourceRevision != saved.Revision || back.SourceIncarnation != saved.Incarnation ||
		back.Incarnation == saved.Incarnation || back.Revision <= saved.Revision {
		t.Errorf("restore reported %+v for snapshot %+v, want a new incarnation at a higher revision", back, saved)
	}
	if got := message[pb.ListDatabasesResponse](t,
		r.must(t, "database", "list", "-o", "json")).GetDatabases(); len(got) != 1 || got[0].Name != "shop" {
		t.Errorf("databases after the restore = %+v, want only shop", got)
	}

	whole, err := os.ReadFile("backup.stave")
	if err != nil {
		t.Fatal(err)
	}

	for name, data := range map[string][]byte{
		"cut": whole[:len(whole)-1], "flipped": append([]byte{whole[0] ^ 1}, whole[1:]...), "empty": nil,
	} {
		if err := os.WriteFile("broken.stave", data, 0o600); err != nil {
			t.Fatal(err)
		}
		r.fails(t, command.ExitFailure, []string{"CORRUPT_MESSAGE", "broken.stave"}, "snapshot", "restore", "broken.stave")
		runner{}.fails(t, command.ExitFailure, []string{"CORRUPT_MESSAGE", "broken.stave"}, "snapshot", "verify",
			"broken.stave")
		if got := message[pb.ListDatabasesResponse](t,
			r.must(t, "database", "list", "-o", "json")).GetDatabases(); len(got) != 1 {
			t.Errorf("the rejected restore of a %s file changed the databases: %+v", name, got)
		}
	}
}

// A watch prints a notice while it waits for an object or revision, and shows the change once it
// happens.
func TestWatch_Notices(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	at := revisionOf(t, r.must(t, "kv", "put", "first", "1", "-o", "json"))
	for _, c := range []struct {
		name   string
		args   []string
		notice string
	}{
		{"database", []string{"shop"}, "notice: database shop does not exist: waiting for it to be created\n"},
		{
			"database of a table",
			[]string{"shop.orders"},
			"notice: database shop does not exist: waiting for it to be created\n",
		},
		{
			"from",
			[]string{"--from", fmt.Sprint(at + 1000)},
			fmt.Sprintf("notice: --from %d is ahead of the cluster, which is at revision ", at+1000),
		},
	} {
		b := r.background(t, append([]string{"watch"}, c.args...)...)
		testkit.AwaitState(t, "the notice", func() (bool, string) {
			return strings.HasPrefix(b.errs.String(), c.notice), c.name + ": " + b.errs.String()
		})
		if code := b.end(t); code != command.ExitOK {
			t.Errorf("%s: exit code = %d, want 0: %s", c.name, code, b.errs.String())
		}
	}

	b := r.background(t, "watch", "shop")
	testkit.AwaitState(t, "the notice", func() (bool, string) { return b.errs.String() != "", "" })
	r.must(t, "database", "create", "shop")
	b.awaitText(t, "+ database shop")
	b.end(t)
	b = r.background(t, "watch", "shop.orders")
	testkit.AwaitState(t, "the notice", func() (bool, string) {
		return b.errs.String() == "notice: table shop.orders does not exist: waiting for it to be created\n", b.errs.String()
	})
	b.end(t)
}

// A row has the same JSON fields in a watch as in the command that reads it.
func TestWatch_RowsMatchReads(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 1)
	r.must(t, "tablet", "register", "1", "--listener", "h:1", "--ttl", "10m")
	r.must(t, "database", "create", "shop")
	r.must(t, "table", "create", "shop.t", "--column", "id INT", "--column", "day STRING", "--partition-key", "day")
	r.must(t, "partition", "create", "shop.t", "day=1")
	last := message[pb.WriteResponse](t, r.must(t, "kv", "put", "key", "text", "-o", "json")).GetResult().GetRevision()

	type event struct {
		Changes []struct{ After map[string]any }
	}
	watched := map[string]any{}
	for line := range strings.Lines(r.must(t, "watch", "--from", "1", "--until", fmt.Sprint(last), "-o", "json")) {
		for _, change := range decode[event](t, line).Changes {
			maps.Copy(watched, change.After)
		}
	}

	for field, command := range map[string]string{
		"key_value": "kv get key", "database": "database get shop", "table": "table get shop.t",
		"partition": "partition get shop.t day=1",
	} {
		read := decode[map[string]any](t, r.must(t, strings.Fields(command+" -o json")...))[field]
		if read == nil || !reflect.DeepEqual(watched[field], read) {
			t.Errorf("the watch printed\n%v\nbut '%s' printed\n%v", watched[field], command, read)
		}
	}
}
