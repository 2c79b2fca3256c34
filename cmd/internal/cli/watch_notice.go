package cli

import (
	"context"
	"errors"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
)

// notices prints a notice to standard error if the watch will have to wait, either
// because the watched object does not exist or because the cluster has not reached the start
// revision. Errors from these checks are ignored.
//
// If it returns a revision, it read that revision before the existence check. A watch that
// starts from that revision therefore sees the creation of an object that was reported as missing.
func (a *app) notices(
	ctx context.Context, s *connection, o client.WatchOptions,
) (checked catalog.Opt[catalog.Revision]) {
	ctx, cancel := a.withTimeout(ctx)
	defer cancel()

	if o.Filter.Table != "" || o.Filter.Database != "" {
		if now, err := s.cluster.Status(ctx, &pb.StatusRequest{Consistency: linearizable()}); err == nil {
			checked = catalog.Some(catalog.Revision(now.GetHeader().GetRevision()))
		}
	}

	var absent string
	var err error
	switch {
	case o.Filter.Table != "":
		database, _, _ := strings.Cut(o.Filter.Table, ".")
		_, _, err = s.Table(ctx, o.Filter.Table)
		if err != nil {
			absent = "table " + o.Filter.Table
			if _, _, derr := s.Database(ctx, database); errors.Is(derr, catalog.ErrDatabaseNotExist) {
				absent = "database " + database
			}
		}
	case o.Filter.Database != "":
		_, _, err = s.Database(ctx, o.Filter.Database)
		absent = "database " + o.Filter.Database
	}

	if errors.Is(err, catalog.ErrTableNotExist) || errors.Is(err, catalog.ErrDatabaseNotExist) {
		a.notice("%s does not exist: waiting for it to be created", absent)
	}

	st, err := s.cluster.Status(ctx, &pb.StatusRequest{})
	if err != nil {
		return checked
	}
	if hasCondition(st, "NO_LEADER") {
		a.notice("the cluster has no leader, so no changes are shown until one is elected; %s", recoverAdvice)
	}
	if current := st.GetHeader().GetRevision(); o.From.Set && uint64(o.From.V) > current {
		a.notice("--from %d is ahead of the cluster, which is at revision %d: waiting for it", o.From.V, current)
	}
	return checked
}

// notice prints a message that is not an error.
func (a *app) notice(format string, args ...any) {
	a.warn("notice: "+format, args...)
}
