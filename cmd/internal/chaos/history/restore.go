package history

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/snapshots"
)

// Restored is an attempt to restore a snapshot.
type Restored struct {
	Call, Return time.Duration
	Outcome      Outcome
	State        *state.State // that of the snapshot
}

// Restore calls a function that restores a snapshot, and records that. Unless its error is a rejection, the restore
// may still take effect.
func (h *History) Restore(snapshot []byte, restore func() error) error {
	loaded, err := snapshots.Read(bytes.NewReader(snapshot), state.CurrentLevel)
	if err != nil {
		return fmt.Errorf("load the snapshot: %w", err)
	}

	h.pendingRestores.Add(1)
	defer h.pendingRestores.Add(-1)

	r := Restored{Call: h.now(), State: loaded.State}
	err = TypedError(restore())
	r.Return = h.now()
	r.Outcome = OutcomeOf(err)
	if _, hasCode := errors.AsType[catalog.Code](err); err != nil && !hasCode {
		r.Outcome = Unknown
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	h.Restores = append(h.Restores, r)
	return err
}
