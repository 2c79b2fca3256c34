package sharedlog

import (
	"errors"
	"os"
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

var firstBucket = routing.TableBucket{Table: 1, Partition: routing.NoPartition}

// lead lets a new server lead firstBucket.
func lead(t *testing.T, dir string, epoch catalog.LeaderEpoch) (*bucket, error) {
	s := newStore(dir)
	err := s.Lead(t.Context(), tablet.Replica{Bucket: firstBucket, LeaderEpoch: epoch})
	return s.led[firstBucket], err
}

func rowsOf(value string) []Row { return []Row{{Key: []byte("key"), Value: []byte(value)}} }

func checkValues(t *testing.T, b *bucket, want ...string) {
	t.Helper()
	var got []string
	for _, row := range b.read(catalog.LogPosition{}).Rows {
		got = append(got, string(row.Value))
	}
	if !slices.Equal(got, want) {
		t.Errorf("the log has %q, want %q", got, want)
	}
}

// A leader is paused after its check, and resumes after another has taken over.
func TestStore_FencesFormerLeader(t *testing.T) {
	dir := t.TempDir()
	paused := testkit.Must(lead(t, dir, 1))(t)
	testkit.NoError(t, paused.append(1, rowsOf("acknowledged")))

	next := testkit.Must(lead(t, dir, 2))(t)
	if err := paused.append(1, rowsOf("late")); !errors.Is(err, catalog.ErrNotLeaderOrFollower) {
		t.Errorf("a late write returned %v, want %v", err, catalog.ErrNotLeaderOrFollower)
	}
	if _, err := lead(t, dir, 1); !errors.Is(err, catalog.ErrNotLeaderOrFollower) {
		t.Errorf("a late Lead returned %v, want %v", err, catalog.ErrNotLeaderOrFollower)
	}

	testkit.NoError(t, next.append(2, rowsOf("new")))
	checkValues(t, testkit.Must(lead(t, dir, 3))(t), "acknowledged", "new")
}

// The next leader would miss the rows of a write that has passed the fence.
func TestStore_LeadFailsDuringWrite(t *testing.T) {
	dir := t.TempDir()
	testkit.NoError(t, testkit.Must(lead(t, dir, 1))(t).withFence(1, func(*os.File) error {
		if _, err := lead(t, dir, 2); !errors.Is(err, catalog.ErrLeaderNotAvailable) {
			t.Errorf("Lead returned %v, want %v", err, catalog.ErrLeaderNotAvailable)
		}
		return nil
	}))
}

func TestStore_TornTail(t *testing.T) {
	dir := t.TempDir()
	b := testkit.Must(lead(t, dir, 1))(t)
	testkit.NoError(t, b.append(1, rowsOf("whole")))
	whole := b.size
	testkit.NoError(t, b.append(1, rowsOf("torn")))
	data := testkit.Must(os.ReadFile(b.path + ".log"))(t)

	for cut := whole; cut < b.size; cut++ {
		extended := slices.Concat(data[:cut], make([]byte, b.size-cut))
		for _, torn := range [][]byte{data[:cut], extended} {
			testkit.NoError(t, os.WriteFile(b.path+".log", torn, 0o600))
			testkit.NoError(t, testkit.Must(lead(t, dir, 1))(t).append(1, rowsOf("new")))
			checkValues(t, testkit.Must(lead(t, dir, 1))(t), "whole", "new")
		}
	}
}

func TestStore_SealReturnsEndOfReads(t *testing.T) {
	s := newStore(t.TempDir())
	replica := tablet.Replica{Bucket: firstBucket, LeaderEpoch: 4}
	testkit.NoError(t, s.Lead(t.Context(), replica))
	testkit.NoError(t, s.led[firstBucket].append(4, rowsOf("last")))

	want := s.led[firstBucket].read(catalog.LogPosition{}).Result.Next
	if got, err := s.Seal(t.Context(), replica); got != want || err != nil {
		t.Errorf("Seal() = %s, %v, want %s", got, err, want)
	}
}

func TestResumeAt(t *testing.T) {
	records := []record{{epoch: 2}, {epoch: 2}, {epoch: 2}, {epoch: 7}, {epoch: 7}}
	for _, tt := range []struct {
		name       string
		from, want catalog.LogPosition
	}{
		{name: "start"},
		{"in the log", catalog.LogPosition{Offset: 2, Epoch: 2}, catalog.LogPosition{Offset: 2, Epoch: 2}},
		{"end", catalog.LogPosition{Offset: 5, Epoch: 7}, catalog.LogPosition{Offset: 5, Epoch: 7}},
		{"lost tail", catalog.LogPosition{Offset: 4, Epoch: 2}, catalog.LogPosition{Offset: 3, Epoch: 2}},
		{name: "lost epoch", from: catalog.LogPosition{Offset: 4, Epoch: 3}},
		{name: "unknown epoch", from: catalog.LogPosition{Offset: 4, Epoch: catalog.UnknownEpoch}},
		{name: "before its epoch", from: catalog.LogPosition{Offset: 3, Epoch: 7}},
		{name: "negative offset", from: catalog.LogPosition{Offset: -1, Epoch: 2}},
	} {
		if got := resumeAt(records, tt.from); got != tt.want {
			t.Errorf("%s: resumeAt(%s) = %s, want %s", tt.name, tt.from, got, tt.want)
		}
	}
}
