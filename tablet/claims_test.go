package tablet

import (
	"context"
	"maps"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/protocol/feed"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// memoryClaimer is shared storage that only has its claims.
type memoryClaimer struct {
	SharedStore

	mu      sync.Mutex
	records map[string]string
	err     error
}

func newMemoryClaimer() *memoryClaimer { return &memoryClaimer{records: map[string]string{}} }

func (c *memoryClaimer) Claim(_ context.Context, name, record string, replace bool) (string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return "", c.err
	}
	if replace || c.records[name] == "" {
		c.records[name] = record
	}
	return c.records[name], nil
}

func (c *memoryClaimer) Claims(_ context.Context, directory string) (map[string]string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	records := maps.Clone(c.records)
	maps.DeleteFunc(records, func(name, _ string) bool { return path.Dir(name) != directory })
	return records, c.err
}

func (c *memoryClaimer) Release(_ context.Context, directory string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.records, func(name, _ string) bool { return strings.HasPrefix(name, directory+"/") })
	return nil
}

func TestClaim_FailureOrInvalidRecordPreventsUse(t *testing.T) {
	for _, name := range []string{originClaim, "servers/1"} {
		claimer := newMemoryClaimer()
		isolate(t, Config{Store: claimer}, func(t *testing.T, s *isolated) {
			claimer.err = errInjected
			_, err := s.history.checkCluster(t.Context())
			wantError(t, err, errInjected)

			claimer.err = nil
			claimer.records[name] = "garbage"
			_, err = s.history.checkCluster(t.Context())
			wantError(t, err, catalog.ErrInvalidArgument)
		})
	}
}

func TestClaim_RevisionIsAcknowledgedBeforeItIsStored(t *testing.T) {
	claimer := newMemoryClaimer()
	isolate(t, Config{Store: claimer}, func(t *testing.T, s *isolated) {
		record := func(steps ...feed.Step) error { return s.history.recordSteps(t.Context(), s.reg, steps) }

		wantEqual(t, "an empty update needs a record", changesReplicas(feed.Step{Revision: 3}), false)

		changes := []feed.Step{
			{Snapshot: true},
			{Activations: []feed.Activation{s.activation}},
			{Removed: []catalog.BucketRef{testRef}},
			{Deletions: movedAway.Deletions},
		}
		for i, step := range changes {
			wantEqual(t, "the update needs a record", changesReplicas(step), true)
			previous := catalog.Revision(10 * i)
			testkit.NoError(t, record(step, feed.Step{Revision: previous + 10}))
			want := syscmd.AckFeed{Server: 1, Incarnation: 1, Previous: previous, Seen: previous + 10}
			wantEqual(t, "commands", s.script.takeCommands(), []catalog.Command{want})
		}
		wantEqual(t, "stored revision", claimer.records["servers/1"], "40")

		testkit.NoError(t, record(feed.Step{Snapshot: true, Revision: 39}))
		wantEqual(t, "stored revision after an older update", claimer.records["servers/1"], "40")

		next := feed.Step{Snapshot: true, Revision: 50}
		s.script.reject(errInjected)
		wantError(t, record(next), errInjected)
		wantEqual(t, "stored revision without an acknowledgment", claimer.records["servers/1"], "40")

		claimer.err = errInjected
		wantEqual(t, "failed write ends the registration", endsRegistration(record(next)), true)
		wantEqual(t, "revision after a failed write", s.history.seen, 40)
	})
}

func TestClaim_IsReleasedOnlyByDrop(t *testing.T) {
	claimer := newMemoryClaimer()
	isolate(t, Config{Store: claimer}, func(t *testing.T, s *isolated) {
		lead := func(creation uint64) error {
			s.activation.Creation = creation
			return s.driver.lead(t.Context(), &s.activation, Replica{Bucket: testBucket})
		}
		testkit.NoError(t, lead(1))
		testkit.NoError(t, s.deleter.deleteShared(t.Context(), bucketDeletion(testBucket)))
		wantError(t, lead(2), errOffline)
		s.wantWarnings(1)

		testkit.NoError(t, s.deleter.deleteShared(t.Context(), tableDeletion(testBucket)))
		s.wantWarnings(0)
		testkit.NoError(t, lead(2))
	})
}

func TestClaimDirectory_KeepsFirstRecordUnlessReplaced(t *testing.T) {
	dir := ClaimDirectory(filepath.Join(t.TempDir(), "new"))
	claim := func(record string, replace bool) string {
		return testkit.Must(dir.Claim(t.Context(), "servers/1", record, replace))(t)
	}

	wantEqual(t, "first claim", claim("a", false), "a")
	testkit.NoError(t, createOnce(dir.path("servers/1"), "concurrent"))
	wantEqual(t, "second claim", claim("b", false), "a")
	wantEqual(t, "replacement", claim("c", true), "c")
	wantEqual(t, "later claim", claim("d", false), "c")
	wantEqual(t, "files", len(testkit.Must(os.ReadDir(dir.path("servers")))(t)), 1)
}

func TestClaimDirectory_DoesNotReplaceInaccessibleRecord(t *testing.T) {
	dir := ClaimDirectory(t.TempDir())
	testkit.NoError(t, os.MkdirAll(dir.path("servers"), 0o755))
	testkit.NoError(t, os.Symlink("1", dir.path("servers/1"))) // a loop, which even root cannot follow

	if stored, err := dir.Claim(t.Context(), "servers/1", "a", true); err == nil {
		t.Errorf("Claim() = %q, want an error", stored)
	}
}
