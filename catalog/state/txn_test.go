package state

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/internal/tablerules"
	"github.com/stavedb/stave/internal/syscmd"
)

// TestApply_RescaleThenCreate checks Stave's central rule: a rescale changes the bucket count of
// new partitions only.
func TestApply_RescaleThenCreate(t *testing.T) {
	tx := New().Begin()
	rev := catalog.Revision(0)
	do := func(c catalog.Command) catalog.Result {
		t.Helper()
		rev++
		r, _ := tx.Apply(rev, Envelope{Wall: 1000}, c)
		if err := r.Err(); err != nil {
			t.Fatalf("%s: %v", c.Kind(), err)
		}
		if err := tx.Publish().Check(); err != nil {
			t.Fatalf("Check failed after %s: %v", c.Kind(), err)
		}
		return r
	}

	do(catalog.CreateDatabase{Name: "shop"})
	do(catalog.CreateTable{
		Table: "shop.orders", Columns: []catalog.NewColumn{{Name: "a", Type: "INT"}, {Name: "dt", Type: "STRING"}},
		PrimaryKey: []string{"a", "dt"}, PartitionKeys: []string{"dt"}, Buckets: catalog.Some[int32](2),
	})

	spec := func(v string) []catalog.PartitionSpec { return []catalog.PartitionSpec{{{Key: "dt", Value: v}}} }
	do(catalog.CreatePartitions{Table: "shop.orders", Specs: spec("p1")})
	do(catalog.RescaleTable{Table: "shop.orders", Buckets: 4})
	do(catalog.CreatePartitions{Table: "shop.orders", Specs: spec("p2")})
	if r := do(catalog.RescaleTable{Table: "shop.orders", Buckets: 3}); r.LayoutEpoch != 2 {
		t.Errorf("epoch after two rescales = %d, want 2", r.LayoutEpoch)
	}

	do(catalog.CreatePartitions{Table: "shop.orders", Specs: spec("p3")})
	s := tx.Publish()
	table, _ := s.Table("shop.orders")
	for name, want := range map[string]int32{"p1": 2, "p2": 4, "p3": 3} {
		p, ok := s.Partition(table.ID, name)
		if !ok {
			t.Fatalf("partition %s is missing", name)
		}
		if got, err := catalog.EffectiveCount(table, p); got != want || err != nil {
			t.Errorf("effective count of %s = %d, %v, want %d", name, got, err, want)
		}
	}
}

// The state hash does not depend on how commands are batched, and does not change when the state is
// reloaded from its rows.
func TestApply_DeterministicReplay(t *testing.T) {
	log := replayLog()
	apply := func(s *State, from, to, batch int) *State {
		tx := s.Begin()
		for i := from; i < to; i++ {
			tx.Apply(catalog.Revision(i+1), Envelope{Wall: catalog.Millis(i), Lease: catalog.Millis(i)}, log[i])
			if (i+1)%batch == 0 {
				tx.Publish()
			}
		}
		return tx.Publish()
	}

	want := apply(New(), 0, len(log), 1)
	if err := want.Check(); err != nil {
		t.Fatal(err)
	}

	for _, batch := range []int{2, 7, len(log)} {
		if got := apply(New(), 0, len(log), batch); got.Hash() != want.Hash() {
			t.Errorf("with batches of %d commands, hash = %x, want %x", batch, got.Hash(), want.Hash())
		}
	}

	for cut := 0; cut <= len(log); cut += 5 {
		s := reload(t, apply(New(), 0, cut, 3))
		if got := apply(s, cut, len(log), 4); got.Hash() != want.Hash() {
			t.Errorf("after a reload at command %d, hash = %x, want %x", cut, got.Hash(), want.Hash())
		}
	}
}

func replayLog() []catalog.Command {
	log := []catalog.Command{
		NewTerm{Term: 1, Leader: "n1"},
		ActivateIncarnation{ClusterID: "c", Incarnation: catalog.Incarnation{Number: 1, Random: 2}, Level: 1},
		catalog.CreateDatabase{Name: "shop"},
		ordersTable("shop.orders", 2),
		catalog.CreatePartitions{Table: "shop.orders", Specs: dt("u1", "u2")},
		plainTable("shop.plain", 3, replication(2)),
	}

	for i := range catalog.ServerID(4) {
		log = append(log, syscmd.RegisterServer{
			ID: i, DirectoryID: "d", Listeners: []string{"h:1"}, Rack: "r" + itoa(int64(i%2)), TTL: 10_000,
		})
	}

	for i := range 20 {
		log = append(log,
			catalog.CreatePartitions{Table: "shop.orders", Specs: dt("p"+itoa(int64(i)), "q"+itoa(int64(i)))},
			catalog.RescaleTable{Table: "shop.orders", Buckets: int32(i%5 + 1)}, syscmd.AssignPending{MaxReplicas: 3},
			catalog.DropPartitions{Table: "shop.orders", Specs: dt("p" + itoa(int64(i/2))), IfExists: true}, catalog.PutKV{
				Key: itoa(int64(i % 3)), Value: []byte{byte(i)},
			},
			catalog.AllocateIDs{Counter: "n", Count: 3},
		)
	}

	return append(
		log,
		syscmd.ImportBatch{
			Import:    importID,
			Databases: []catalog.Database{{Name: "imp"}},
			Tables:    []syscmd.ImportTable{exportedTable(50, "imp.t", 4)},
		},
		syscmd.ImportBatch{
			Import:     importID,
			Skip:       2,
			Partitions: []syscmd.ImportPartition{legacyRow(50, 500, "l")},
		},
		catalog.DropTable{
			Table: "shop.plain",
		},
	)
}

func TestResult_TruncationReleasesIDs(t *testing.T) {
	all := make([]catalog.IDRange, maxSpecs)
	r := catalog.Result{Partitions: all}
	trimResult(&r)
	if &r.Partitions[0] == &all[0] {
		t.Errorf("a result trimmed to %d ID ranges still keeps all %d in memory", len(r.Partitions), len(all))
	}
}

// Most commands have several reasons for one code. The message shows which check has rejected a command.
func TestRejections_NameTheirReason(t *testing.T) {
	h, ref := limitsHistory(t)
	h.must(plainTable("d.plain", 1))
	h.must(historicalTable("d.lake", 1, "false"))
	h.must(syscmd.ImportBatch{Import: importID, Tables: []syscmd.ImportTable{exportedTable(40, "d.importing", 1)}})
	lease := h.incarnation(0)

	properties := func(pairs ...string) (list []catalog.Property) {
		for i := 0; i < len(pairs); i += 2 {
			list = append(list, catalog.Property{Key: pairs[i], Value: pairs[i+1]})
		}
		return list
	}
	withProperties := func(pairs ...string) catalog.Command { return plainTable("d.new", 1, properties(pairs...)...) }
	threeKeys := func(partitionKeys []string, pairs ...string) catalog.Command {
		return catalog.CreateTable{
			Table: "d.new", Columns: []catalog.NewColumn{columnNamed("a"), columnNamed("b"), columnNamed("c")},
			PrimaryKey: []string{"a", "b", "c"}, PartitionKeys: partitionKeys, Properties: properties(pairs...),
		}
	}
	imported := func(edit func(*catalog.Table), partitions ...syscmd.ImportPartition) catalog.Command {
		c := importedTableWith(edit).(syscmd.ImportBatch)
		c.Partitions = partitions
		return c
	}
	existingDatabase := func(edit func(*catalog.Database)) catalog.Command {
		d, _ := h.last.Database("d")
		row := *d
		edit(&row)
		return syscmd.ImportBatch{Import: importID, Databases: []catalog.Database{row}}
	}
	lakeOffsets := func(table string, o catalog.LakeOffsets) catalog.Command {
		return catalog.CommitLakeSnapshot{Table: table, ID: 1, Offsets: []catalog.LakeOffsets{o}}
	}
	listener := func(l string) catalog.Command {
		return serverWith(func(c *syscmd.RegisterServer) { c.Listeners[0] = l })
	}
	reportedReplicas := func(replicas ...catalog.ServerID) catalog.Command {
		return syscmd.ReportLogs{Incarnation: lease, Logs: []syscmd.LogReport{{AssignmentEpoch: 1, Replicas: replicas}}}
	}
	bc := []string{"b", "c"}
	server0 := catalog.Some[catalog.ServerID](0)

	type rejection struct {
		text string
		cmd  catalog.Command
	}
	cases := map[catalog.Code][]rejection{
		catalog.ErrInvalidArgument: {
			{"differs from the current", ActivateIncarnation{ClusterID: "x", Incarnation: catalog.Incarnation{Number: 2000}}},
			{"node ID is empty", AnnounceMember{Level: 1}},
			{"counter name is empty", catalog.AllocateIDs{Count: 1}},
			{"key is empty", catalog.DeleteKV{Prefix: true}},
			{"with a prefix", catalog.DeleteKV{Key: "k", Prefix: true, ExpectedVersion: catalog.Some[uint64](1)}},
			{"unknown limit", catalog.SetLimits{Reset: []string{"x"}}},
			{"unknown limit", catalog.SetLimits{Database: "d", Reset: []string{"x"}}},
			{"lowercase hexadecimal", catalog.Revoke{Principal: "root", TokenID: "0123456789AB"}},
			{"lowercase hexadecimal", catalog.Revoke{Principal: "root", TokenID: "0123456789a"}},
			{"is reserved", catalog.Revoke{Principal: ZooKeeperActor}},
			{"unknown server tag", catalog.TagServer{IDs: ids(0)}},
			{"belongs to cluster", serverWith(func(c *syscmd.RegisterServer) { c.ClusterID = "other" })},
			{"belongs to another cluster", serverWith(func(c *syscmd.RegisterServer) { c.Previous = 1 })},
			{"is not host:port", listener(":1")},
			{"is not host:port", listener("a b:1")},
			{"is not host:port", listener("[::1:1")},
			{"is not host:port", listener("::1]:1")},
			{"has seal 0", syscmd.ReportSealed{Incarnation: lease, Buckets: []syscmd.SealedEnd{{Bucket: ref}}}},
			{"distinct server IDs", reportedReplicas(1, 1)},
			{"distinct server IDs", reportedReplicas(-1)},
			{"a server can only be", catalog.ElectLeaders{Buckets: []catalog.BucketRef{ref}, Server: server0}},
			{"exactly 1 bucket", catalog.ElectLeaders{Reason: catalog.ElectReplica, Server: server0}},
			{"exactly 1 bucket", catalog.ElectLeaders{Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{ref}}},
			{"specifies no partition", lakeOffsets("d.t", catalog.LakeOffsets{})},
			{"is not partitioned", lakeOffsets("d.plain", catalog.LakeOffsets{Partition: ref.Partition})},
			{"imported counter", syscmd.ImportBatch{Import: importID, IDCounters: []syscmd.ImportCounter{{}}}},
			{"imported counter", syscmd.ImportBatch{
				Import: importID, IDCounters: []syscmd.ImportCounter{{Name: "c", Next: 1 << 63}},
			}},
		},
		catalog.ErrInvalidTable: {
			{"column name is empty", tableWith(func(c *catalog.CreateTable) { c.Columns[0].Name = "" })},
			{"partition key 'b' is not in the primary key", tableWith(func(c *catalog.CreateTable) {
				c.Columns = append(c.Columns, columnNamed("b"))
				c.PartitionKeys = []string{"b"}
			})},
			{"must be set for a table with 2", threeKeys(bc, catalog.PropAutoEnabled, "true")},
			{"must be 0 for a table with 2", threeKeys(
				bc, catalog.PropAutoEnabled, "true", catalog.PropAutoKey, "b", catalog.PropAutoPrecreate, "1")},
			{"schema 1 has ID 2", imported(func(t *catalog.Table) { t.Schemas[0].ID = 2 })},
			{"want increasing IDs", imported(func(t *catalog.Table) { t.Schemas[0].Columns[1].ID = 0 })},
			{"does not exist in the schema", imported(func(t *catalog.Table) { t.BucketKeys = []string{"x"} })},
			{"history entry 1", imported(func(t *catalog.Table) { t.History = append(t.History, t.History[0]) })},
			{"history entry 0", imported(func(t *catalog.Table) { t.History[0].Buckets = 0 })},
			{"history ends at", imported(func(t *catalog.Table) { t.History[0].Buckets = 2 })},
			{"history ends at", imported(func(t *catalog.Table) { t.History[0].Epoch = 1 })},
			{"is too high", imported(func(t *catalog.Table) { t.Epoch = maxImportedID + 1 })},
			{"cannot have a pending rescale", imported(func(t *catalog.Table) { t.PendingRescale.Buckets = 2 })},
		},
		catalog.ErrInvalidConfig: {
			{"a key is empty", catalog.CreateDatabase{Name: "n", Properties: properties("", "v")}},
			{"duplicate key", imported(func(t *catalog.Table) { t.Properties = append(t.Properties, t.Properties...) })},
			{"want a duration", withProperties(tablerules.PropLogTTL, "1 week")},
			{"want true or false", withProperties(catalog.PropStandby, "yes")},
			{"must not start with", tableWith(func(c *catalog.CreateTable) { c.CustomProperties = properties("table.x", "") })},
			{
				"version column 'x' does not exist",
				withProperties(tablerules.PropMergeEngine, "versioned", tablerules.PropVersionColumn, "x"),
			},
			{"bucket key with one column", threeKeys(nil, catalog.PropLakeFormat, "iceberg")},
			{"bucket key with one column", catalog.CreateTable{
				Table: "d.new", Columns: []catalog.NewColumn{columnNamed("a"), columnNamed("b")},
				PrimaryKey: []string{"a", "b"}, BucketKeys: []string{"a"},
				Properties: properties(catalog.PropLakeFormat, "iceberg", catalog.PropKVFormatVersion, "1"),
			}},
			{
				"duplicate key",
				catalog.AlterTable{Table: "d.t", Set: properties(tablerules.PropLogTTL, "1d", tablerules.PropLogTTL, "2d")},
			},
		},
		catalog.ErrInvalidAlterTable: {
			{"rescale the table", catalog.AlterTable{Table: "d.t", Set: properties(tablerules.PropBucketNum, "2")}},
			{"rescale the table", catalog.AlterTable{Table: "d.t", Reset: []string{tablerules.PropBucketNum}}},
			{"number of past partitions", catalog.AlterTable{Table: "d.t", Set: properties(catalog.PropAutoEnabled, "true")}},
			{"must be at least 1", catalog.RescaleTable{Table: "d.lake", Step: catalog.RescaleFail}},
			{"has no lake table", catalog.RescaleTable{Table: "d.t", Buckets: 2, Step: catalog.RescaleConfirm}},
		},
		catalog.ErrDatabaseAlreadyExist: {
			{"differs", existingDatabase(func(d *catalog.Database) { d.Comment = "x" })},
			{"differs", existingDatabase(func(d *catalog.Database) { d.Properties = properties("k", "v") })},
			{"differs", existingDatabase(func(d *catalog.Database) { d.Limits.Buckets = 1 })},
			{"differs", existingDatabase(func(d *catalog.Database) { d.CreateTime++ })},
		},
		catalog.ErrTableNotExist: {
			{"ID 99", ExpirePartitions{Table: 99}},
		},
		catalog.ErrTableNotPartitioned: {
			{"not partitioned", imported(func(t *catalog.Table) { t.PartitionKeys = nil }, legacyRow(50, 50, "p"))},
		},
		catalog.ErrUnknownTableOrBucket: {
			{"does not exist", catalog.ElectLeaders{
				Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{{Table: 99}}, Server: server0,
			}},
		},
		catalog.ErrServerNotExist: {
			{"not registered", catalog.ElectLeaders{Reason: catalog.ElectControlledShutdown}},
		},
	}
	for code, list := range cases {
		for _, c := range list {
			got := h.outcomeOf(c.cmd).Rejection
			if got.Code != code || !strings.Contains(got.Message, c.text) {
				t.Errorf("%s = %v: %s; want %v with %q", c.cmd.Kind(), got.Code, got.Message, code, c.text)
			}
		}
	}

	h.wantOutcome("IPv6 listener", catalog.Done, listener("NAME://[::1]:1"))
	h.wantOutcome(
		"two partition keys",
		catalog.Done,
		threeKeys(bc, catalog.PropAutoEnabled, "true", catalog.PropAutoKey, "b"),
	)
	readOnly := h.outcomeOf(catalog.AlterTable{Table: "d.importing"}).Rejection.Code
	h.wantOutcome("importing table", readOnly, catalog.CommitLakeSnapshot{Table: "d.importing", ID: 1})
	h.wantOutcome(
		"importing table",
		readOnly,
		catalog.RescaleTable{Table: "d.importing", Buckets: 2, Step: catalog.RescaleFail},
	)
}

func TestRejections_TruncateMessageBetweenCharacters(t *testing.T) {
	r := catalog.Result{Rejection: catalog.Error{Message: strings.Repeat("é", maxMessage/2)}}
	trimResult(&r)
	wantEqual(t, "message at the limit", r.Rejection.Message, strings.Repeat("é", maxMessage/2))

	r.Rejection.Message += "x"
	trimResult(&r)
	wantEqual(t, "message above the limit", r.Rejection.Message, strings.Repeat("é", maxMessage/2-2)+"...")
}

func TestEnvelope_OutdatedAccessIsRetried(t *testing.T) {
	h, _ := limitsHistory(t)
	put := catalog.PutKV{Key: "k"}
	h.env.Actor = "ann"
	h.env.Access = catalog.Some(h.last.AccessVersion("ann"))
	h.must(catalog.Grant{Principal: "ann", Permission: operatorPermission})
	h.mustReject(catalog.ErrBusy, put)

	h.env.Access = catalog.Some(h.last.AccessVersion("ann"))
	h.must(put)
	h.must(catalog.Revoke{Principal: "ann"})
	h.mustReject(catalog.ErrBusy, put)
}

func TestEnvelope_OutdatedPreviewIsRetriedIfPartitionsCanExpire(t *testing.T) {
	h := tieredHistory(t)
	h.must(ordersTable("d.manual", 1))
	retention := []catalog.Property{{Key: catalog.PropAutoRetention, Value: "1"}}

	h.env.Previewed = catalog.Some(h.table("d.t").Revision)
	h.wantOutcome("current preview", catalog.Done, catalog.AlterTable{Table: "d.t", Set: retention})
	h.env.Previewed.V--
	h.wantOutcome("outdated preview", catalog.ErrBusy, catalog.AlterTable{Table: "d.t", Set: retention})
	h.wantOutcome("comment", catalog.Done, catalog.AlterTable{Table: "d.t", Comment: catalog.Some("c")})
	h.wantOutcome("no automatic partitions", catalog.Done, catalog.AlterTable{Table: "d.manual", Set: retention})
}
