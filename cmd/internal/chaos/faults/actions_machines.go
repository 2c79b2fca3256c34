package faults

import (
	"context"
	"errors"
	"strings"
	"sync"

	"github.com/stavedb/stave/admin"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
)

// renewMachines gives each tablet server a new disk by the runbook. With a spare server, it removes each one and adds it
// again. Otherwise, it replaces it in place.
func renewMachines(ctx context.Context, t *Target, _ args) error {
	renew := t.replaceMachine
	if len(t.Cluster.Tablets()) > history.RowReplicas {
		renew = t.removeAndAddMachine
	}

	for _, host := range shuffled(t.Rand, t.Cluster.Tablets()) {
		machine := admin.Machine{Server: catalog.Some(t.serverIDs(one(host))[0])}
		err := t.Cluster.Administer(func(a *admin.Admin) error {
			ctx, cancel := context.WithTimeout(ctx, membershipTimeout)
			defer cancel()
			return renew(ctx, a, host, machine)
		})
		if err != nil {
			return err
		}
		if err := t.Recover(ctx); err != nil {
			return err
		}
	}
	return t.Cluster.RenewCopies()
}

func (t *Target) replaceMachine(ctx context.Context, a *admin.Admin, host string, m admin.Machine) error {
	if err := t.startEmpty(host); err != nil {
		return err
	}
	t.Cluster.Record("machine-replaced", "replace %s", host)
	return a.ReplaceMachine(ctx, m, m)
}

func (t *Target) removeAndAddMachine(ctx context.Context, a *admin.Admin, host string, m admin.Machine) error {
	stop := sync.OnceValue(func() error { return t.Cluster.Kill(host) })
	a.Progress = func(message string) {
		if strings.Contains(message, "stop its machine now") {
			_ = stop() // the result is used below
		}
	}

	err := a.RemoveMachine(ctx, m)
	if errors.Is(err, catalog.ErrInvalidArgument) && strings.Contains(err.Error(), "'stave undrop'") {
		t.Cluster.Record("removal-stopped", "%v", err) // a restore has frozen some rows
		return t.Cluster.WithClient(ctx, func(ctx context.Context, cl *client.Client) error {
			_, err := cl.Do(
				ctx,
				catalog.TagServer{IDs: []catalog.ServerID{m.Server.V}, Tag: catalog.PermanentOffline, Remove: true},
			)
			return err
		})
	}
	if err != nil {
		return err
	}
	if err := stop(); err != nil {
		return err
	}

	t.Cluster.Record("machine-removed", "remove %s", host)
	return t.startEmpty(host)
}

func (t *Target) startEmpty(host string) error {
	if err := t.Cluster.Wipe(host); err != nil {
		return err
	}
	return t.Cluster.Start(host)
}
