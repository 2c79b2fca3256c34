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
		isNew := change.Before == nil && !isCommittedSuccessor(change.After, e)
		if isNew {
			want["CreateRevision"] = e.Revision
		}
		keepsSourceTimes := e.Kind == opcode.ImportBatch
		if isNew && !keepsSourceTimes {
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

// isCommittedSuccessor reports whether the event commits the row's reshard. The row keeps its creation time and
// revision, by which tablet servers recognize its files.
func isCommittedSuccessor(o catalog.Object, e *catalog.Event) bool {
	var origin *catalog.Origin
	switch row := o.(type) {
	case *catalog.Table:
		origin = row.Origin
	case *catalog.Partition:
		origin = row.Origin
	}
	return origin != nil && origin.Revision == e.Revision
}
