package faults

import (
	"bytes"
	"context"
	"fmt"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// savedPhase is the phase of a reshard in which a state is saved.
var savedPhase = choice("before", "copying", "switching")

// committedReshard is a reshard whose commit a saved state lacks.
type committedReshard struct {
	subject *history.Subject
	source  catalog.ObjectRef
}

func restoreAcrossReshard(ctx context.Context, t *Target, a args) error {
	var snapshot []byte
	save := func(ctx context.Context) (err error) {
		snapshot, err = t.Cluster.Backup(ctx)
		return err
	}

	return t.acrossReshard(ctx, a, save, func(ctx context.Context) error {
		err := t.History.Restore(snapshot, func() error {
			return t.Cluster.Administer(func(a *admin.Admin) error {
				_, err := a.Restore(ctx, bytes.NewReader(snapshot), admin.RestoreOptions{WithoutSave: true})
				return err
			})
		})
		if err != nil {
			return err
		}
		t.Cluster.Record("restore", "restore")
		return t.Recover(ctx)
	})
}

func loseNodesAcrossReshard(ctx context.Context, t *Target, a args) error {
	op, err := t.newOperator(ctx)
	if err != nil {
		return err
	}
	op.PrefersSources = t.Rand.IntN(3) == 0

	var backup admin.Source
	save := func(ctx context.Context) error {
		snapshot, err := t.Cluster.Backup(ctx)
		if err != nil {
			return err
		}
		backup, err = admin.ReadSource("backup", bytes.NewReader(snapshot))
		return err
	}

	return t.acrossReshard(ctx, a, save, func(ctx context.Context) error {
		if err := op.RecoverQuorum(ctx, nil, backup); err != nil {
			return err
		}
		return t.bringBack(ctx, op, t.newProbeTable())
	})
}

func revertAcrossReshard(ctx context.Context, t *Target, a args) error {
	op, err := t.newOperator(ctx)
	if err != nil {
		return err
	}
	op.PrefersSources = t.Rand.IntN(3) == 0

	var images map[string]string
	save := func(ctx context.Context) (err error) {
		images, err = t.takeImages(ctx, 0)
		return err
	}

	return t.acrossReshard(ctx, a, save, func(ctx context.Context) error {
		if err := t.revert(ctx, images); err != nil {
			return err
		}
		return t.bringBack(ctx, op, t.newProbeTable())
	})
}

// acrossReshard saves a state, commits a reshard, and goes back to that state, after which the cluster must have
// recovered. With the flag, the source's files are deleted first. The workload's reads check the rows.
func (t *Target) acrossReshard(ctx context.Context, a args, save, goBack func(context.Context) error) error {
	reshard, failure := t.commitAfterSave(ctx, a.word, save)
	if err := t.Recover(ctx); err != nil {
		return err
	}
	if failure != nil { // the workload may have canceled the reshard
		t.Cluster.Tolerate(failure)
		return nil
	}

	reshard.hurryWriters(ctx)
	if a.flag {
		if err := t.deleteSources(ctx, reshard.subject); err != nil {
			return err
		}
	}

	t.Cluster.Count("back-across-reshard")
	if err := goBack(ctx); err != nil {
		return err
	}
	reshard.hurryWriters(ctx)
	return t.Cluster.WithClient(ctx, reshard.checkReplaced)
}

func (t *Target) commitAfterSave(
	ctx context.Context, phase string, save func(context.Context) error,
) (reshard committedReshard, err error) {
	commit := inReshard(func(ctx context.Context, d *reshardDriver, _ args) error {
		if phase != "before" {
			if err := d.reach(ctx, phase); err != nil {
				return err
			}
		}
		if err := save(ctx); err != nil {
			return err
		}

		// If a commit has overtaken the save, the next one is at least as new.
		now, err := d.subject.Observe(ctx, d.client)
		if err != nil {
			return err
		}
		reshard = committedReshard{subject: d.subject, source: now.Object}
		return d.await(ctx, func(s history.SubjectState) bool { return s.Object != now.Object })
	})

	err = commit(ctx, t, args{})
	return reshard, err
}

// deleteSources ends the grace period, and gives the servers time to delete the files.
func (t *Target) deleteSources(ctx context.Context, subject *history.Subject) error {
	byPurge := t.Rand.IntN(2) == 0
	err := t.Cluster.WithClient(ctx, func(ctx context.Context, cl *client.Client) error {
		return subject.DeleteSources(ctx, cl, byPurge)
	})
	if err != nil {
		return err
	}

	t.Cluster.Count("sources-deleted")
	cluster.Sleep(ctx, tabletserver.TTL/2)
	return nil
}

// hurryWriters lets most keys be written and read.
func (r committedReshard) hurryWriters(ctx context.Context) {
	for range 3 {
		r.subject.HurryWriters()
		cluster.Sleep(ctx, tabletserver.TTL/8)
	}
}

func (r committedReshard) checkReplaced(ctx context.Context, cl *client.Client) error {
	now, err := r.subject.Observe(ctx, cl)
	if err != nil {
		return err
	}
	if now.Object == r.source && !r.subject.HasChosenSource(r.source) {
		return fmt.Errorf("%s is served again, although its reshard was committed", r.source)
	}
	return nil
}
