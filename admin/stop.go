package admin

import (
	"context"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// StopVerdict says whether a machine may be stopped.
type StopVerdict struct {
	// Safe is true if there are no Reasons.
	Safe bool
	// Reasons describe what has to catch up or return first.
	Reasons []string
	// Warnings describe outages that no wait can prevent, such as that of a bucket with a single replica, and what was
	// not checked. They do not affect Safe.
	Warnings []string
}

// CheckStop reports whether a machine may be stopped now: the other voters are a quorum that has caught up, and each
// bucket of its tablet server has its minimum ISR without it. The zero Machine stands for any one machine, whichever
// node and tablet server it has.
//
// The result is no reservation, so stop one machine at a time. CheckStop needs a leader, and returns
// catalog.ErrInvalidArgument for an unknown ID. Its cost does not depend on the number of buckets, and it needs no role.
func (a *Admin) CheckStop(ctx context.Context, m Machine) (StopVerdict, error) {
	req := &pb.CheckStopRequest{NodeId: m.Node}
	if m.Server.Set {
		req.ServerId = new(int32(m.Server.V))
	}

	r, err := a.cluster().CheckStop(ctx, req)
	if err != nil {
		return StopVerdict{}, err
	}
	return StopVerdict{Safe: r.GetSafe(), Reasons: r.GetReasons(), Warnings: r.GetWarnings()}, nil
}

// AwaitStop waits until CheckStop allows a machine to be stopped. If ctx is done first, it returns
// catalog.ErrUnavailable, and the last verdict if there was one.
func (a *Admin) AwaitStop(ctx context.Context, m Machine) (StopVerdict, error) {
	var last StopVerdict
	err := a.retry(ctx, "stop the machine", func(ctx context.Context) error {
		verdict, err := a.CheckStop(ctx, m)
		if err != nil {
			return err
		}

		last = verdict
		if !verdict.Safe {
			return notYet("%s", strings.Join(verdict.Reasons, "; "))
		}
		return nil
	})
	return last, err
}
