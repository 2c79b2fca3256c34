package tables

import (
	"context"
	"errors"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/healthcode"
)

// explainWaits prints a notice to standard error if the watch will have to wait, either
// because the watched object does not exist or because the cluster has not reached the start
// revision. Errors from these checks are ignored.
//
// If it returns a revision, it read that revision before the existence check. A watch that
// starts from that revision therefore sees the creation of an object that was reported as missing.
func explainWaits(
	ctx context.Context, inv *command.Invocation, conn *command.Connection, o client.WatchOptions,
) (checked catalog.Opt[catalog.Revision]) {
	ctx, cancel := inv.WithTimeout(ctx)
	defer cancel()

	if o.Filter.Table != "" || o.Filter.Database != "" {
		if now, err := conn.Cluster.Status(ctx, &pb.StatusRequest{Consistency: command.Linearizable()}); err == nil {
			checked = catalog.Some(catalog.Revision(now.GetHeader().GetRevision()))
		}
	}

	var absent string
	var err error
	switch {
	case o.Filter.Table != "":
		database, _, _ := strings.Cut(o.Filter.Table, ".")
		_, _, err = conn.Table(ctx, o.Filter.Table)
		if err != nil {
			absent = "table " + o.Filter.Table
			if _, _, derr := conn.Database(ctx, database); errors.Is(derr, catalog.ErrDatabaseNotExist) {
				absent = "database " + database
			}
		}
	case o.Filter.Database != "":
		_, _, err = conn.Database(ctx, o.Filter.Database)
		absent = "database " + o.Filter.Database
	}

	if errors.Is(err, catalog.ErrTableNotExist) || errors.Is(err, catalog.ErrDatabaseNotExist) {
		inv.Notice("%s does not exist: waiting for it to be created", absent)
	}

	st, err := conn.Cluster.Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return checked
	}
	if command.HasCondition(st, healthcode.NoLeader) {
		inv.Notice("the cluster has no leader, so no changes are shown until one is elected; %s", command.RecoverAdvice)
	}
	if current := st.GetHeader().GetRevision(); o.From.Set && uint64(o.From.V) > current {
		inv.Notice("--from %d is ahead of the cluster, which is at revision %d: waiting for it", o.From.V, current)
	}
	return checked
}
