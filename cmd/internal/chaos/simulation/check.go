package simulation

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
)

// Check runs the checkers on the history. It must be called outside the synctest bubble.
func (h *History) Check() *history.Report {
	h.Calls().Events = h.world.Events()
	r := h.Calls().CheckCalls(h.world.counts)
	r.Add("ids", "no ID was allocated twice", h.world.calls.checkIDs()...)
	r.AddError("simulation", "the cluster recovered from every fault", h.Problem)
	return r
}

// Calls returns all calls of the history.
func (h *History) Calls() *history.History { return h.world.calls.History }

// checkIDs reports a violation if any ID was allocated twice. IDs must be unique even across a restore.
func (c *calls) checkIDs() []string {
	given := map[uint64]int{}
	for i := range c.Ops {
		op := &c.Ops[i]
		if op.Outcome != history.Acked {
			continue
		}
		if a, ok := op.Command.(catalog.AllocateIDs); ok && op.Result.Changed {
			for id := op.Result.FirstID; id < op.Result.FirstID+a.Count; id++ {
				if by, twice := given[id]; twice {
					return []string{fmt.Sprintf("ID %d was allocated to both caller %d and caller %d", id, by, op.Caller)}
				}
				given[id] = op.Caller
			}
		}
	}
	return nil
}

// Logs writes the node logs and the event list to files. It returns a map from log name to file
// path.
func (h *History) Logs() map[string]string {
	out := map[string]string{}
	var events strings.Builder
	for _, e := range h.world.events {
		fmt.Fprintf(&events, "%8.3f %s\n", e.At.Seconds(), e.Text)
	}

	write := func(name string, text []byte) {
		file := filepath.Join(h.world.cfg.Dir, name+".log")
		if err := os.WriteFile(file, text, 0o644); err == nil {
			out[name] = file
		}
	}

	write("events", []byte(events.String()))
	write("knobs", []byte(h.knobs))
	write("clients", h.world.clients.log.text)
	if h.world.stacks != nil {
		write("goroutines", h.world.stacks)
	}

	for _, m := range h.world.machines {
		write(m.name, m.log.text)
	}
	return out
}
