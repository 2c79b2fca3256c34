package server

import (
	"context"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// databaseUsage returns the usage of the largest databases. It considers only databases that the
// caller may read.
func databaseUsage(ctx context.Context, st *state.State) (out []*pb.Usage) {
	perms := CallerPermissions(ctx)
	for _, d := range st.LargestDatabases(func(name string) bool { return perms.Allows(catalog.Reader, name) }) {
		out = append(out, &pb.Usage{Database: d.Name, UsedBytes: uint64(d.Used), QuotaBytes: uint64(d.Quota)})
	}
	return out
}
