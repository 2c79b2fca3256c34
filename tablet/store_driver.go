package tablet

import (
	"context"
	"fmt"

	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/internal/protocol/feed"
)

// storeDriver makes the Store calls that the table finds due. A bucket only has a goroutine while it needs a call.
type storeDriver struct {
	*core
	table  *bucketTable
	claims *claims // nil unless Config.Store is a Claimer
}

func (d *storeDriver) start() { d.wg.Go(d.converge) }

// converge calls the store until one bucket has its role.
func (d *storeDriver) converge() {
	failures := 0
	for call := d.table.firstStoreCall(); call != nil; {
		method, err := d.execute(call)
		if err == nil {
			failures = 0
		} else if call.ctx.Err() == nil {
			d.cfg.Logger.Warn("store call failed, retrying",
				"method", method, "bucket", call.replica.Bucket.String(), "error", err)
			_ = platform.Sleep(call.ctx, backoff(failures)) // the table handles cancellation
			failures++
		}
		call = d.table.nextStoreCall(call, err == nil)
	}
}

func (d *storeDriver) execute(call *storeCall) (method string, err error) {
	if call.role.kind == leading {
		return "Lead", d.lead(call.ctx, &call.latest, call.replica)
	}
	return "Follow", d.cfg.Store.Follow(call.ctx, call.replica)
}

// lead calls Store.Lead, unless the data belongs to another table or partition.
func (d *storeDriver) lead(ctx context.Context, a *feed.Activation, r Replica) error {
	if d.claims == nil {
		return d.cfg.Store.Lead(ctx, r)
	}

	creation, err := d.claims.claimBucket(ctx, a)
	if err != nil {
		return err
	}

	d.table.recordCreation(r.Bucket, creation)
	if creation != a.Creation {
		platform.Notify(d.foundForeignData)
		d.warn(r.Bucket, fmt.Sprintf("replica %s: %s", r.Bucket, describeForeignData(a)))
		return errOffline
	}

	d.warnings.clear(r.Bucket)
	return d.cfg.Store.Lead(ctx, r)
}
