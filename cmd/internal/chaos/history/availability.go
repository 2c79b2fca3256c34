package history

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"
)

// Interval is a span of time, relative to the start of a history.
type Interval struct{ From, To time.Duration }

// Length returns the duration of the interval.
func (i Interval) Length() time.Duration { return i.To - i.From }

// Special values of a recovery time.
const (
	// Unmeasured means that no client was making calls.
	Unmeasured time.Duration = -1
	// Never means that a client did not complete another successful call before its workload
	// stopped.
	Never time.Duration = math.MaxInt64
)

// Fault is a period during which faults were in effect. An instantaneous fault, such as a
// connection reset, has an empty interval.
type Fault struct {
	Interval
	Actions []string
	// Recovery is the time from the start of the period until every client had completed a new
	// call. HealRecovery is measured in the same way, but from the end of the period.
	Recovery, HealRecovery time.Duration
}

// End returns the time of the last call, sample or event.
func (h *History) End() (end time.Duration) {
	for i := range h.Ops {
		end = max(end, h.Ops[i].Return)
	}
	for _, s := range h.Samples {
		end = max(end, s.At)
	}
	for _, e := range h.Events {
		end = max(end, e.At)
	}
	return end
}

// clientCalls contains the calls of one client, in the order in which they returned.
type clientCalls []*Op

func (h *History) clients() []clientCalls {
	byGroup := map[int]clientCalls{}
	for i := range h.Ops {
		if op := &h.Ops[i]; op.Group != 0 {
			byGroup[op.Group] = append(byGroup[op.Group], op)
		}
	}
	for _, calls := range byGroup {
		slices.SortFunc(calls, func(a, b *Op) int { return cmp.Compare(a.Return, b.Return) })
	}
	return slices.Collect(maps.Values(byGroup))
}

// outages yields the periods between a client's successful calls. Each period excludes any initial
// time during which the client had no call in flight.
func (calls clientCalls) outages(yield func(Interval) bool) {
	pending := Never // the earliest start time among the calls visited so far
	end := calls[len(calls)-1].Return
	for _, op := range slices.Backward(calls) {
		if op.Outcome == Acked {
			if pending < end {
				if !yield(Interval{From: max(op.Return, pending), To: end}) {
					return
				}
			}
			end = op.Return
		}
		pending = min(pending, op.Call)
	}
	yield(Interval{From: pending, To: end})
}

// recovery returns how long the client took, from the given time, to start and successfully
// complete a new call.
func (calls clientCalls) recovery(at time.Duration) time.Duration {
	i, _ := slices.BinarySearchFunc(calls, at, func(op *Op, at time.Duration) int { return cmp.Compare(op.Return, at) })
	if i == len(calls) {
		return Unmeasured // the workload has stopped
	}
	if i == 0 && calls[0].Call > at+time.Second {
		return Unmeasured // the workload starts much later
	}

	for _, op := range calls[i:] {
		if op.Outcome == Acked && op.Call >= at {
			return op.Return - at
		}
	}

	if calls[len(calls)-1].Outcome == Acked {
		return Unmeasured
	}
	return Never
}

// withMajority returns the periods during which the clients could reach a majority, in order.
func (h *History) withMajority() []Interval {
	out := []Interval{{From: 0, To: Never}}
	for _, e := range h.Events {
		switch last := &out[len(out)-1]; {
		case e.NoMajority && last.To == Never:
			last.To = e.At
		case !e.NoMajority && last.To != Never:
			out = append(out, Interval{From: e.At, To: Never})
		}
	}
	return out
}

// repairs lists the event kinds that inject no fault. Most of them clear one.
var repairs = []string{"heal", "start", "resume", "disk-good", "deliver-isr", "copy-dir"}

func (h *History) faults() (out []Fault) {
	open := false
	for _, e := range h.Events {
		fault := !slices.Contains(repairs, e.Kind)
		if !open && !fault {
			continue // there was nothing to repair
		}
		if !open {
			out = append(out, Fault{Interval: Interval{From: e.At}})
		}

		last := &out[len(out)-1]
		last.To = e.At
		open = e.Faulty
		if fault {
			last.Actions = append(last.Actions, e.Text)
		}
	}

	if open {
		out[len(out)-1].To = h.End()
	}
	return out
}

// longestOutage returns the longest part of any client's outage, or of any wait, that is within one of
// the served periods.
func longestOutage(clients []clientCalls, waits []Wait, served []Interval) Wait {
	var longest Wait
	consider := func(w Wait) {
		if w.Length() <= longest.Length() {
			return
		}
		for _, s := range served {
			overlap := Interval{From: max(w.From, s.From), To: min(w.To, s.To)}
			if overlap.Length() > longest.Length() {
				longest = Wait{Interval: overlap, For: w.For}
			}
		}
	}

	for _, calls := range clients {
		for outage := range calls.outages {
			consider(Wait{Interval: outage, For: "a successful call"})
		}
	}
	for _, w := range waits {
		consider(w)
	}
	return longest
}

// checkAvailability measures the longest outage and the recovery times.
func (c *checker) checkAvailability() {
	clients := c.history.clients()
	longest := longestOutage(clients, c.history.Waits, c.history.withMajority())
	c.Outage = longest.Interval
	c.Faults = c.history.faults()
	for i := range c.Faults {
		f := &c.Faults[i]
		f.Recovery = Unmeasured
		f.HealRecovery = Unmeasured
		for _, calls := range clients {
			f.Recovery = max(f.Recovery, calls.recovery(f.From))
			f.HealRecovery = max(f.HealRecovery, calls.recovery(f.To))
		}
	}

	limit := c.history.MaxOutage
	measured := fmt.Sprintf("the longest outage was %s, at %s", seconds(c.Outage.Length()), seconds(c.Outage.From))
	idle := len(clients) == 0 && len(c.history.Waits) == 0
	switch {
	case idle && limit > 0:
		c.Add("availability", "not measured", "the outage is limited, but no workload ran")
	case idle:
		c.Skip("availability", "not measured, because no workload ran")
	case limit == 0:
		c.Skip("availability", measured+"; there is no limit")
	case !c.history.Virtual:
		c.Skip("availability", fmt.Sprintf("%s; the limit of %s is enforced only in virtual time", measured, limit))
	default:
		if c.Outage.Length() > limit {
			c.failf("a client that could reach a majority waited for %s from %s to %s, longer than the limit of %s",
				longest.For,
				seconds(c.Outage.From), seconds(c.Outage.To), limit)
		}
		c.conclude("availability", "%s; the limit is %s", measured, limit)
	}
}
