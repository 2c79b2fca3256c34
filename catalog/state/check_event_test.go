package state

import (
	"errors"
	"fmt"
	"reflect"
	"slices"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/opcode"
)

func byServer(a, b catalog.PendingDeletion) int { return int(a.Server - b.Server) }

// checkEvent verifies that the rows in an event record when they were created and changed. Watchers and conditional
// writes depend on these fields.
func checkEvent(e *catalog.Event) error {
	if e == nil {
		return nil
	}

	var errs []error
	for _, change := range e.Changes {
		if change.After == nil {
			continue
		}

		if d, ok := change.After.(*catalog.DroppedObject); ok && !slices.IsSortedFunc(d.Pending, byServer) {
			errs = append(errs, fmt.Errorf("pending deletions %v are not sorted, so acknowledgments miss them", d.Pending))
		}

		want := map[string]any{"Revision": e.Revision}
		if change.Before == nil {
			want["CreateRevision"] = e.Revision
		}
		keepsSourceTimes := e.Kind == opcode.ImportBatch
		if change.Before == nil && !keepsSourceTimes {
			for _, name := range []string{"CreateTime", "UpdateTime", "DropTime", "StartTime"} {
				want[name] = e.CommitTime
			}
		}

		row := reflect.ValueOf(change.After).Elem()
		for name, value := range want {
			if field := row.FieldByName(name); field.IsValid() && field.Interface() != value {
				errs = append(errs, fmt.Errorf("%s of a %s row is %v, want %v", name, change.After.Object(), field, value))
			}
		}
	}
	return errors.Join(errs...)
}
