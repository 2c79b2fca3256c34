package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"testing"

	"github.com/stavedb/stave/catalog"
)

// The exit code depends on the kind of failure.
func TestExitCode(t *testing.T) {
	for _, c := range []struct {
		err  error
		want int
	}{
		{&catalog.Error{Code: catalog.ErrTableNotExist}, ExitFailure},
		{&catalog.Error{Code: catalog.ErrVersionConflict}, ExitFailure},
		{errors.New("unclassified error"), ExitFailure},
		{Localf("disk: %w", os.ErrPermission), ExitFailure},
		{Usagef("wrong"), ExitUsage},
		{fmt.Errorf("flags: %w", Usagef("wrong")), ExitUsage},
		{&catalog.Error{Code: catalog.ErrUnavailable}, ExitUnavailable},
		{&catalog.NotLeaderError{}, ExitUnavailable},
		{&catalog.Error{Code: catalog.ErrBusy}, ExitUnavailable},
		{context.DeadlineExceeded, ExitUnavailable},
		{fmt.Errorf("put: %w: %w", catalog.ErrOutcomeUnknown, context.DeadlineExceeded), ExitOutcomeUnknown},
	} {
		inv := &Invocation{Stderr: io.Discard}
		if got := inv.report(c.err); got != c.want {
			t.Errorf("exit code of %v is %d, want %d", c.err, got, c.want)
		}
	}
}
