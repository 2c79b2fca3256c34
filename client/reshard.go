package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/base/plural"
)

// reshardPoll is how often Reshard reads the progress.
const reshardPoll = 200 * time.Millisecond

// ErrReshardCanceled is returned by Client.Reshard if the reshard was canceled. An expiry and a restore cancel it too.
var ErrReshardCanceled = errors.New("the reshard was canceled")

// ErrReshardFailed is returned by Client.Reshard if the reshard was given up; see catalog.ReshardFailed.
var ErrReshardFailed = errors.New("the reshard was given up")

// UnconfirmedKeysError is returned by Client.Reshard if catalog.ReshardTable.KeysConfirmed is needed. No row was copied.
// Repeat the call with that field if SampleKeys has the keys by which clients route, and otherwise cancel the reshard.
type UnconfirmedKeysError struct {
	// Table is the table's path. SampleKeys describes what the tablet servers take for the bucket keys of a few rows.
	Table, SampleKeys string
}

// Error includes the samples.
func (e *UnconfirmedKeysError) Error() string {
	return fmt.Sprintf("reshard %s: the source has one bucket, so the keys that the tablet servers read from its rows "+
		"cannot be checked, and must be confirmed: %s", e.Table, e.SampleKeys)
}

// Reshard gives the existing rows of a partition, or of a table without partitions, another bucket count, and waits
// until that is committed; see catalog.Reshard. The rows can be read and written meanwhile, except for a short pause.
// Reshard calls progress, unless it is nil, with each state that it reads.
//
// The reshard continues if ctx is done. To wait for it again, repeat the call. To stop it, set cmd.Cancel.
//
// The errors are those of catalog.ReshardTable and of ctx, [ErrReshardCanceled], [ErrReshardFailed], an
// [*UnconfirmedKeysError], and
// catalog.ErrTableNotExist or catalog.ErrPartitionNotExists if the source is dropped meanwhile. The client's timeout
// applies to each request, and an unavailable cluster does not end the wait.
func (c *Client) Reshard(ctx context.Context, cmd catalog.ReshardTable, progress func(*catalog.Reshard)) error {
	result, err := c.Do(ctx, cmd)
	if err != nil || cmd.Cancel || result.BucketCount == cmd.Buckets {
		return err
	}

	source := catalog.ObjectRef{Table: result.Table.V}
	if len(result.Partitions) > 0 {
		source.Partition = catalog.Some(catalog.PartitionID(result.Partitions[0].First))
	}

	for {
		current, err := c.readReshard(ctx, cmd)
		switch {
		case errors.Is(err, catalog.ErrUnavailable), errors.Is(err, catalog.ErrBusy):
		case err != nil:
			return err
		case current.ref != source:
			return current.checkSucceeds(source, cmd)
		case current.reshard == nil || current.reshard.Buckets != cmd.Buckets:
			return fmt.Errorf("reshard %s: %w", cmd.Table, ErrReshardCanceled)
		case current.reshard.Phase() == catalog.ReshardUnconfirmed:
			return &UnconfirmedKeysError{Table: cmd.Table, SampleKeys: current.reshard.SampleKeys}
		case current.reshard.HasFailed:
			return fmt.Errorf("reshard %s: %w, because %s", cmd.Table, ErrReshardFailed, current.reshard.Obstacle)
		case progress != nil:
			progress(current.reshard)
		}

		if err := platform.Sleep(ctx, reshardPoll); err != nil {
			return fmt.Errorf("wait for the reshard of %s, which continues: %w", cmd.Table, err)
		}
	}
}

// reshardSubject is the table or partition that has the name of a reshard's source.
type reshardSubject struct {
	ref     catalog.ObjectRef
	buckets int32
	reshard *catalog.Reshard
	origin  *catalog.Origin
}

func (c *Client) readReshard(ctx context.Context, cmd catalog.ReshardTable) (reshardSubject, error) {
	t, _, err := c.Table(ctx, cmd.Table)
	if err != nil {
		return reshardSubject{}, err
	}
	if len(cmd.Partition) == 0 {
		ref := catalog.ObjectRef{Table: t.ID}
		return reshardSubject{ref: ref, buckets: t.Buckets, reshard: t.Reshard, origin: t.Origin}, nil
	}

	name, err := catalog.PartitionName(t, cmd.Partition, false)
	if err != nil {
		return reshardSubject{}, err
	}
	row, _, err := c.Partition(ctx, cmd.Table, name)
	if err != nil {
		return reshardSubject{}, err
	}

	p := row.Partition
	ref := catalog.ObjectRef{Table: p.Table, Partition: catalog.Some(p.ID)}
	return reshardSubject{ref: ref, buckets: p.Buckets, reshard: p.Reshard, origin: p.Origin}, nil
}

// checkSucceeds returns an error unless s, which has replaced the source, results from the requested reshard.
func (s reshardSubject) checkSucceeds(source catalog.ObjectRef, cmd catalog.ReshardTable) error {
	switch {
	case s.origin != nil && s.buckets == cmd.Buckets:
		return nil
	case s.origin != nil:
		return fmt.Errorf("reshard %s: %w, or replaced by one to %s", cmd.Table, ErrReshardCanceled,
			plural.Count(s.buckets, "bucket"))
	}

	code := catalog.ErrTableNotExist
	if source.Partition.Set {
		code = catalog.ErrPartitionNotExists
	}
	return &catalog.Error{Code: code, Message: source.String() + " was dropped during its reshard"}
}
