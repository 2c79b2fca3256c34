package autopartition

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// withDays returns a catalog whose table has a partition for today and each of the 89 days before.
func withDays(t *testing.T, layout string, props map[string]string) *testCatalog {
	w := newTestCatalog(t, "2024-09-10T06:00:00Z")
	w.table([]string{"dt"}, props)
	for day := range 90 {
		w.create(time.Date(2024, 9, 10-day, 0, 0, 0, 0, time.UTC).Format(layout))
	}
	return w
}

// alter runs the leader's check, and then the command.
func (w *testCatalog) alter(maxExpired uint32, set map[string]string, reset ...string) error {
	c := catalog.AlterTable{Table: "d.t", Set: properties(set), Reset: reset, MaxExpired: maxExpired}
	if err := CheckCommand(w.st, catalog.Txn{AlterTable: catalog.Some(c)}, w.wall); err != nil {
		return err
	}
	return w.try(c)
}

// wantConfirmation checks that a change needs to confirm exactly n partitions, and then makes it.
func (w *testCatalog) wantConfirmation(n uint32, set map[string]string, reset ...string) {
	w.t.Helper()
	if n > 0 {
		rejection, ok := errors.AsType[*catalog.Error](w.alter(n-1, set, reset...))
		if !ok || rejection.Reason != catalog.ReasonExpiryNotConfirmed || rejection.Size != uint64(n) {
			w.t.Fatalf("altering %v %v: error = %+v, want a request to confirm %d partitions", set, reset, rejection, n)
		}
	}
	if err := w.alter(n, set, reset...); err != nil {
		w.t.Fatal(err)
	}
}

func TestAlter_ExpiryNeedsConfirmation(t *testing.T) {
	w := withDays(t, "20060102", map[string]string{catalog.PropAutoEnabled: "false", catalog.PropGracePeriod: "1d"})
	err := w.alter(1000, map[string]string{catalog.PropAutoEnabled: "true"})
	if err == nil || !strings.Contains(err.Error(), catalog.PropAutoRetention) {
		t.Fatalf("enabling without a retention: error = %v, want one that names the retention", err)
	}

	w.wantConfirmation(0, map[string]string{catalog.PropAutoRetention: "60"})
	w.wantConfirmation(29, map[string]string{catalog.PropAutoEnabled: "true"})
	w.wantConfirmation(30, map[string]string{catalog.PropAutoRetention: "30"})
	w.wantConfirmation(23, nil, catalog.PropAutoRetention)
	w.run()
	w.wantConfirmation(0, map[string]string{catalog.PropGracePeriod: "2d"})
	w.wantConfirmation(82, map[string]string{catalog.PropGracePeriod: "1h"})
	w.wantConfirmation(0, map[string]string{catalog.PropAutoRetention: "-1"})

	if err := w.alter(0, map[string]string{catalog.PropAutoRetention: "few"}); !errors.Is(err, catalog.ErrInvalidConfig) {
		t.Errorf("invalid retention: error = %v, want %v", err, catalog.ErrInvalidConfig)
	}
}

func TestAlter_DisablingLakeNeedsConfirmation(t *testing.T) {
	w := newTestCatalog(t, "2024-09-10T06:00:00Z")
	w.must(syscmd.RegisterServer{ID: 1, DirectoryID: "d", Listeners: []string{"h:1"}, TTL: 5000})
	w.table([]string{"dt"}, map[string]string{catalog.PropLakeEnabled: "true", catalog.PropAutoPrecreate: "0"})
	w.create("20200101")
	if ops := w.run(); !slices.Equal(ops, []string{"seal 20200101"}) {
		t.Fatalf("steps = %v, want only a seal", ops)
	}

	w.wantConfirmation(1, nil, catalog.PropLakeEnabled)
	if ops := w.run(); !slices.Equal(ops, []string{"drop 20200101"}) {
		t.Errorf("steps = %v, want a drop", ops)
	}
}

func TestAlter_ScheduleMustFitExistingPartitions(t *testing.T) {
	w := withDays(t, "2006-01-02", map[string]string{catalog.PropAutoEnabled: "false"})
	enable := map[string]string{catalog.PropAutoEnabled: "true", catalog.PropAutoRetention: "-1"}
	if err := w.alter(0, enable); err == nil || !strings.Contains(err.Error(), "'2024-06-13'") {
		t.Fatalf("enabling the default format: error = %v, want one that names a partition", err)
	}

	enable[catalog.PropAutoFormat] = "yyyy-MM-dd"
	w.wantConfirmation(0, enable)
	if err := w.alter(0, nil, catalog.PropAutoFormat); !errors.Is(err, catalog.ErrInvalidAlterTable) {
		t.Errorf("changing the format of a running schedule: error = %v, want %v", err, catalog.ErrInvalidAlterTable)
	}
}

func TestPlan_GracePeriod(t *testing.T) {
	for name, recovery := range map[string]map[string]string{
		"none":     nil,
		"retained": {catalog.PropAutoRetention: "30"},
		"disabled": {catalog.PropAutoEnabled: "false"},
	} {
		t.Run(name, func(t *testing.T) {
			w := newTestCatalog(t, "2024-09-10T06:00:00Z")
			w.table([]string{"dt"}, map[string]string{catalog.PropGracePeriod: "12h", catalog.PropAutoPrecreate: "0"})
			w.create("20240901")
			want := func(ops ...string) {
				t.Helper()
				if got := w.run(); !slices.Equal(got, ops) {
					t.Fatalf("steps = %v, want %v", got, ops)
				}
			}

			want("seal 20240901")
			w.later(11)
			want()
			w.later(1)
			if recovery == nil {
				want("drop 20240901")
				return
			}
			w.wantConfirmation(0, recovery)
			want("unseal 20240901")
		})
	}
}

func TestPlan_SealedPartitionsLeaveRoom(t *testing.T) {
	w := newTestCatalog(t, "2024-09-10T06:00:00Z")
	w.table([]string{"dt"}, map[string]string{catalog.PropGracePeriod: "9d", catalog.PropAutoPrecreate: "1"})
	w.create("20240901")
	w.must(catalog.SetLimits{Limits: catalog.Limits{Partitions: 1}})
	if ops := w.run(); !slices.Equal(ops, []string{"seal 20240901", "create 20240910"}) {
		t.Errorf("steps = %v, want a seal and a creation", ops)
	}
}

func TestFirstWithLayout(t *testing.T) {
	w := newTestCatalog(t, "2024-09-10T06:00:00Z")
	w.table([]string{"dt"}, map[string]string{})
	w.run()
	w.create("20990101")
	w.must(catalog.RescaleTable{Table: "d.t", Buckets: 8})
	for range 2 {
		if got := FirstWithLayout(w.st, w.row(), w.wall); got != "20240912" {
			t.Errorf("FirstWithLayout() = %q, want the day after tomorrow", got)
		}
		w.later(42)
		w.run()
	}
}

// The minimum ISR is only valid with the automatic replication factor, which depends on the tablet servers.
func TestAlter_NewReplicationFactorDoesNotSkipConfirmation(t *testing.T) {
	w := withDays(t, "20060102", map[string]string{catalog.PropAutoRetention: "-1", catalog.PropReplication: "1"})
	for id := range 3 {
		w.must(syscmd.RegisterServer{
			ID: catalog.ServerID(id), DirectoryID: itoa(id), Listeners: []string{"h" + itoa(id) + ":1"}, TTL: 5000,
		})
	}
	set := map[string]string{catalog.PropAutoRetention: "7", catalog.PropMinISR: "2"}
	w.wantConfirmation(82, set, catalog.PropReplication)
}
