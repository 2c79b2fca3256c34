package history

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// DeleteOrphans calls tablet.Server.DeleteOrphans on each live server for which 'stave tablet list' shows orphans.
func (o *Operator) DeleteOrphans(ctx context.Context, cl *client.Client) error {
	c := o.cluster
	records, _, err := cl.Servers(ctx)
	if err != nil {
		return err
	}

	servers := tabletserver.NewClient(c.Dial)
	defer servers.Close()

	for _, record := range records {
		if !record.Live || len(record.Orphans) == 0 {
			continue
		}

		host := c.Tablets()[record.ID]
		if err := servers.DeleteOrphans(ctx, c.APIAddr(host)); err != nil {
			return fmt.Errorf("delete the orphans of %s: %w", host, err)
		}
		c.Record("delete-orphans", "delete-orphans %s", host)
	}
	return nil
}

// recoverIfStranded runs 'stave recover' if a bucket of a healed cluster waits for the operator. These may do so:
//
//   - The source of an undecided reshard.
//   - A restored bucket that has all reports, if several servers have lost their directories since the backup, which a
//     sequence of rounds can cause.
//   - A bucket whose rows have been given up.
//
// Any other bucket must get its leader by itself.
func (o *Operator) recoverIfStranded(ctx context.Context, cl *client.Client) error {
	buckets, err := leaderlessBuckets(ctx, cl)
	if err != nil {
		return err
	}

	isStranded := func(b *pb.Bucket) bool {
		state := b.GetState()
		hasAllReports := len(state.GetLogs()) == len(state.GetReplicas())
		isRestored := state.GetRecovery() == pb.Recovery_RECOVERY_RESTORED && hasAllReports
		isGivenUp := state.GetRecovery() == pb.Recovery_RECOVERY_MANUAL && o.history.mayLackRows(b)
		return b.GetSuccessorBuckets() > 0 || isRestored || isGivenUp
	}
	if !slices.ContainsFunc(buckets, isStranded) {
		return nil
	}
	return o.newRecovery().run(ctx)
}

// RecoverMachines runs 'stave recover' for tablet servers whose disks are gone, and starts their replacements once it
// has abandoned them.
func (o *Operator) RecoverMachines(ctx context.Context, lost []string) error {
	c := o.cluster
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	cl, err := c.Client(nil)
	if err != nil {
		return err
	}
	defer func() { _ = cl.Close() }()

	var ids []catalog.ServerID
	for _, host := range lost {
		ids = append(ids, catalog.ServerID(slices.Index(c.Tablets(), host)))
	}

	var recoverErr error
	var command sync.WaitGroup
	r := &recovery{Operator: o, Lost: ids}
	command.Go(func() { recoverErr = r.run(ctx) })

	abandonErr := cluster.Until(ctx, time.Minute, func(ctx context.Context) string {
		cluster.Sleep(ctx, tabletserver.TTL/4)
		records, _, err := cl.Servers(ctx)
		if err != nil {
			return err.Error()
		}
		if slices.ContainsFunc(records, func(s *catalog.Server) bool { return slices.Contains(ids, s.ID) }) {
			return "a lost server has not been abandoned"
		}
		return ""
	})
	startErr := c.Start(lost...)

	command.Wait()
	return errors.Join(recoverErr, abandonErr, startErr)
}

// replaceRejected calls RecoverMachines for a server that has lost its disk, and cannot start because that had the only
// copy of a bucket. Only an object whose rows the checkers do not expect may get there.
func (o *Operator) replaceRejected(ctx context.Context, cl *client.Client, host string) error {
	c := o.cluster
	buckets, err := leaderlessBuckets(ctx, cl)
	if err != nil {
		return err
	}

	id := int32(slices.Index(c.Tablets(), host))
	buckets = slices.DeleteFunc(buckets, func(b *pb.Bucket) bool {
		state := b.GetState()
		return !slices.Equal(slices.Concat(state.GetIsr(), state.GetEligible(), state.GetSuspect()), []int32{id})
	})
	if len(buckets) == 0 {
		return fmt.Errorf("%s was rejected, but has the only copy of no bucket", host)
	}
	for _, b := range buckets {
		if !o.history.mayLackRows(b) {
			return fmt.Errorf("%s had the only copy of %v", host, b)
		}
	}

	c.AcceptRejection(host)
	c.Record("sole-copy-lost", "%s had the only copy of %v", host, buckets[0])
	if err := c.Kill(host); err != nil {
		return err
	}
	return o.RecoverMachines(ctx, []string{host})
}

// awaitRegistered waits until all tablet servers of a healed cluster have registered, and replaces rejected ones.
func (o *Operator) awaitRegistered(ctx context.Context) error {
	c := o.cluster
	return pollTablets(ctx, c, recoverTimeout, func(ctx context.Context, cl *client.Client, started []bool) error {
		for _, host := range c.RejectedTablets() {
			if err := o.replaceRejected(ctx, cl, host); err != nil {
				return err
			}
		}

		if i := slices.Index(started, false); i >= 0 {
			return fmt.Errorf("tablet server %d has not started", i)
		}
		return nil
	})
}
