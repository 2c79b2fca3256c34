package stavetest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"strings"
	"sync"
	"testing/iotest"

	"github.com/stavedb/stave"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

// TestStore checks that an empty tablet.Store accepts each sequence of calls that a tablet server can make. If it is a
// tablet.Claimer, TestStore also checks that exactly one of several concurrent claims wins, and what Release
// deletes. It cannot see the store's rows; see [Cluster.StartRows].
func TestStore(store tablet.Store) error {
	ctx := context.Background()
	if claimer, ok := store.(tablet.Claimer); ok {
		if err := testClaimer(ctx, claimer); err != nil {
			return err
		}
	}

	const self, other = 1, 2
	replica := func(leader catalog.ServerID, epoch catalog.LeaderEpoch) tablet.Replica {
		servers := []catalog.ServerID{self, other}
		return tablet.Replica{
			Bucket: routing.TableBucket{Table: 1, Partition: 1}, Table: "test.rows", Partition: "0", Count: 1,
			Leader: leader, LeaderEpoch: epoch, Replicas: servers, ISR: servers, MinISR: 1,
		}
	}
	dropped := tablet.Deletion{Table: 1, Partition: catalog.Some[catalog.PartitionID](1)}
	for _, step := range []struct {
		name string
		do   func() error
	}{
		{"Delete without data", func() error { return store.Delete(ctx, tablet.Deletion{Table: 2}) }},
		{"Follow without an earlier Lead", func() error { return store.Follow(ctx, replica(other, 0)) }},
		{"Lead", func() error { return store.Lead(ctx, replica(self, 1)) }},
		{"Follow after a late renewal", func() error { return store.Follow(ctx, replica(catalog.NoServer, 1)) }},
		{"Lead again in the same epoch", func() error { return store.Lead(ctx, replica(self, 1)) }},
		{"Follow another server", func() error { return store.Follow(ctx, replica(other, 2)) }},
		{"Follow twice in a row", func() error { return store.Follow(ctx, replica(catalog.NoServer, 3)) }},
		{"Delete a partition", func() error { return store.Delete(ctx, dropped) }},
		{"repeat Delete", func() error { return store.Delete(ctx, dropped) }},
		{"Delete its table", func() error { return store.Delete(ctx, tablet.Deletion{Table: 1}) }},
	} {
		if err := step.do(); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
	}
	return nil
}

func testClaimer(ctx context.Context, c tablet.Claimer) error {
	const name = "tables/1/creation"
	const claims = 8
	stored := make([]string, claims)
	errs := make([]error, claims)
	var claiming sync.WaitGroup
	for i := range claims {
		claiming.Go(func() { stored[i], errs[i] = c.Claim(ctx, name, fmt.Sprint("record ", i), false) })
	}
	claiming.Wait()
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("concurrent calls of Claim: %w", err)
	}
	for _, record := range stored {
		if record != stored[0] || !strings.HasPrefix(record, "record ") {
			return fmt.Errorf("concurrent calls of Claim returned %q, want the same one of their records", stored)
		}
	}

	const want = "replacement"
	if got, err := c.Claim(ctx, name, want, true); got != want || err != nil {
		return errors.Join(fmt.Errorf("a replacing Claim returned %q, want %q", got, want), err)
	}
	if got, err := c.Claim(ctx, name, "another", false); got != want || err != nil {
		return errors.Join(fmt.Errorf("a later Claim returned %q, want %q", got, want), err)
	}
	if err := testClaims(ctx, c); err != nil {
		return err
	}
	return testRelease(ctx, c)
}

func testClaims(ctx context.Context, c tablet.Claimer) error {
	if got, err := c.Claims(ctx, "servers"); len(got) > 0 || err != nil {
		return errors.Join(fmt.Errorf("without records, Claims returned %q, want none", got), err)
	}

	want := map[string]string{"servers/7": "first", "servers/8": "second"}
	for name, record := range want {
		if _, err := c.Claim(ctx, name, record, true); err != nil {
			return fmt.Errorf("call Claim: %w", err)
		}
	}
	if got, err := c.Claims(ctx, "servers"); !maps.Equal(got, want) || err != nil {
		return errors.Join(fmt.Errorf("the result of Claims is %q, want %q", got, want), err)
	}
	return nil
}

func testRelease(ctx context.Context, c tablet.Claimer) error {
	isReleased := map[string]bool{"tables/1/2/creation": true, "tables/11/creation": false, "servers/1": false}
	for name := range isReleased {
		if got, err := c.Claim(ctx, name, name, false); got != name || err != nil {
			return errors.Join(fmt.Errorf("the first Claim of %s returned %q, want its own record", name, got), err)
		}
	}

	for range 2 {
		if err := c.Release(ctx, "tables/1"); err != nil {
			return fmt.Errorf("call Release: %w", err)
		}
	}

	for name, released := range isReleased {
		want := name
		if released {
			want = "next"
		}
		if got, err := c.Claim(ctx, name, "next", false); got != want || err != nil {
			mismatch := fmt.Errorf("after the Release of tables/1, Claim of %s returned %q, want %q", name, got, want)
			return errors.Join(mismatch, err)
		}
	}
	return nil
}

// TestBackupStore checks an empty stave.BackupStore, and returns the first rule that it breaks.
func TestBackupStore(store stave.BackupStore) (err error) {
	ctx := context.Background()
	const name, text = "test.stave", "the contents of a backup"
	expectSize := func(when string, want int64) error {
		files, err := store.List(ctx)
		if err != nil {
			return fmt.Errorf("list the files %s: %w", when, err)
		}
		if size, isListed := files[name]; size != want || isListed != (want > 0) {
			return fmt.Errorf("the files %s are %v, want %d bytes in %s", when, files, want, name)
		}
		return nil
	}

	interrupted := io.MultiReader(strings.NewReader(text[:5]), iotest.ErrReader(io.ErrClosedPipe))
	if store.Put(ctx, name, interrupted, int64(len(text))) == nil {
		return errors.New("a Put succeeded although its reader failed")
	}
	if err := expectSize("after a failed Put", 0); err != nil {
		return err
	}

	if err := store.Put(ctx, name, strings.NewReader(text), int64(len(text))); err != nil {
		return fmt.Errorf("put a file: %w", err)
	}
	if err := expectSize("after Put", int64(len(text))); err != nil {
		return err
	}

	file, err := store.Get(ctx, name)
	if err != nil {
		return fmt.Errorf("get a file: %w", err)
	}
	got, readErr := io.ReadAll(file)
	closeErr := file.Close()
	if err := errors.Join(readErr, closeErr); err != nil || string(got) != text {
		return errors.Join(fmt.Errorf("the file contains %q, want %q", got, text), err)
	}

	if err := store.Remove(ctx, name); err != nil {
		return fmt.Errorf("remove a file: %w", err)
	}
	return expectSize("after Remove", 0)
}
