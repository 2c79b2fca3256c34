package history

import (
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/catalog/znode"
)

// step is the Porcupine input for one call. A call reads one object, writes one object, or restores
// a snapshot. A restore resets the object to its value in the snapshot.
type step struct {
	read, restored *Seen
	cmd            catalog.Command
	layout         bool // true if the object is a table layout
}

// output is the Porcupine output of a step.
type output struct {
	code    catalog.Code
	znode   znode.Code
	version uint64 // the new value of Seen.Version
	count   int32
	unknown bool // if true, any outcome is possible
}

func outputOf(res catalog.Result) output {
	if n := len(res.Znodes); n > 0 {
		return output{znode: res.Znodes[n-1].Code, version: uint64(res.Znodes[n-1].Stat.Version) + 1}
	}
	return output{code: res.Rejection.Code, version: res.Version, count: res.BucketCount}
}

// objectModel models a key, a znode or a table layout as a versioned register.
var objectModel = porcupine.Model{
	Init: func() any { return Seen{} },
	Step: func(state, in, out any) (bool, any) {
		s := state.(Seen)
		i := in.(step)
		o := out.(output)
		switch {
		case i.read != nil:
			return *i.read == s, s
		case i.restored != nil:
			return true, *i.restored
		}
		fits, next := write(s, i.cmd, o)
		return fits || o.unknown, next
	},
	Equal:             func(a, b any) bool { return a == b },
	DescribeState:     func(s any) string { return describeState(s.(Seen), false) },
	DescribeOperation: func(in, out any) string { return describe(in.(step), out.(output)) },
}

// write applies a write to the model, and reports whether the model allows the observed output.
func write(s Seen, cmd catalog.Command, o output) (bool, Seen) {
	switch c := cmd.(type) {
	case catalog.PutKV:
		if c.ExpectedVersion.Set && c.ExpectedVersion.V != s.Version {
			return o.code == catalog.ErrVersionConflict, s
		}
		s = Seen{Version: s.Version + 1, Value: string(c.Value)}
		return o.code == catalog.Done && o.version == s.Version, s
	case catalog.DeleteKV:
		if s.Version == 0 && !c.IfExists {
			return o.code == catalog.ErrKeyNotExist, s
		}
		return o.code == catalog.Done, Seen{}
	case state.WriteZnodes:
		return writeZnode(s, c.Ops, o)
	case catalog.RescaleTable:
		if c.ExpectedEpoch.Set && uint64(c.ExpectedEpoch.V) != s.Version {
			return o.code == catalog.ErrVersionConflict, s
		}
		current := s.Value
		if s == (Seen{}) {
			current = "1" // a new table has one bucket
		}
		if n := strconv.Itoa(int(c.Buckets)); n != current {
			s = Seen{Version: s.Version + 1, Value: n}
		}
		return o.code == catalog.Done && o.version == s.Version && o.count == c.Buckets, s
	}
	return false, s
}

// bounds returns, for each revision, the time window in which the revision was committed. The
// window opens when all calls that received earlier revisions have started. It closes when any
// caller receives a response with that revision or a later one.
func (j *checker) bounds() (after, before []int64) {
	n := len(j.r.Entries)
	after = make([]int64, n+1)
	before = make([]int64, n+1)
	for i := range before {
		before[i] = math.MaxInt64
	}

	for i := range j.h.Ops {
		op := &j.h.Ops[i]
		if rev := int(max(op.Revision, op.Result.Revision)); op.Outcome == Acked && rev > 0 && rev < n {
			after[rev+1] = max(after[rev+1], int64(op.Call))
			before[rev] = min(before[rev], int64(op.Return))
		}
	}

	for i := range n {
		after[i+1] = max(after[i+1], after[i])
		before[n-1-i] = min(before[n-1-i], before[n-i])
	}
	return after, before
}

// operationsByObject converts the calls to Porcupine's input.
//
// A call with an unknown outcome took effect if it appears in the reference log. Its revision then
// determines the time window in which it took effect. Without the log, such a call may take effect
// at any time after it starts, or never.
func (j *checker) operationsByObject() map[string][]porcupine.Operation {
	byObject := map[string][]porcupine.Operation{}
	var after, before []int64
	if j.r != nil {
		after, before = j.bounds()
	}

	for i := range j.h.Ops {
		op := &j.h.Ops[i]
		readsOrWrites := op.Read != nil || op.Command != nil
		if op.Object == "" || op.Outcome == Failed || !readsOrWrites {
			continue
		}

		res := op.Result
		call := int64(op.Call)
		back := latest(op.Outcome, op.Return)
		if op.Outcome == Unknown && j.r != nil {
			at := j.executed(op)
			if at == 0 || j.r.Entries[at].Result.Rejection.Code != catalog.Done {
				continue // the call had no effect, and its caller got no result
			}
			res = j.r.Entries[at].Result
			call = max(call, after[at])
			back = max(call, before[at])
		}

		o := outputOf(res)
		o.unknown = op.Outcome == Unknown && j.r == nil
		if _, ok := op.Command.(catalog.RescaleTable); ok {
			o.version = uint64(res.LayoutEpoch)
		}

		in := step{read: op.Read, cmd: op.Command, layout: strings.HasPrefix(op.Object, "layout ")}
		if in.read != nil && in.layout && *in.read == (Seen{Value: "1"}) {
			in.read = &Seen{} // the state of a new table
		}

		byObject[op.Object] = append(byObject[op.Object], porcupine.Operation{
			ClientId: op.Caller, Input: in, Call: call, Output: o, Return: back,
		})
	}

	return byObject
}

// objects checks each object with Porcupine.
func (j *checker) objects() {
	byObject := j.operationsByObject()
	timeouts := 0
	for _, name := range slices.Sorted(maps.Keys(byObject)) {
		if timeouts == maxTimeouts {
			j.problem("%d objects were not checked after %d timeouts", len(byObject)-j.Objects, timeouts)
			break
		}
		ops := slices.Concat(byObject[name], j.restores(name))
		result := j.linearizable(name, ops)
		if result == porcupine.Unknown {
			timeouts++
		}
		j.Objects++
	}
	j.verdictOn(j.Objects, "linearizable", "Porcupine checked %d keys, znodes and table layouts", j.Objects)
}

// Restored describes a cluster restore, as recorded by the caller that performed it.
type Restored struct {
	Call, Return time.Duration
	Outcome      Outcome
	// See returns an object's value in the snapshot.
	See func(object string) Seen
}

// CheckCalls runs only Porcupine and the availability checker, which also work on a history with
// restores. The faults argument becomes Report.Counts.
func (h *History) CheckCalls(faults map[string]int) *Report {
	j := h.newChecker(faults)
	j.objects()
	j.clients()
	j.availability()
	return j.Report
}

// restores returns the effect of each restore on an object.
func (j *checker) restores(object string) (ops []porcupine.Operation) {
	for _, r := range j.h.Restores {
		if r.Outcome != Failed {
			ops = append(ops, porcupine.Operation{
				ClientId: restorer, Input: step{restored: new(r.See(object))}, Call: int64(r.Call), Output: output{},
				Return: latest(r.Outcome, r.Return),
			})
		}
	}
	return ops
}

// latest returns the latest time at which a call could have taken effect.
func latest(f Outcome, returned time.Duration) int64 {
	if f == Unknown {
		return math.MaxInt64
	}
	return int64(returned)
}

// restorer is the caller ID under which restores appear in visualizations.
const restorer = 11

// checkTimeout is the time limit for checking one object.
const checkTimeout = 30 * time.Second

// maxTimeouts keeps a check that has already failed from taking hours.
const maxTimeouts = 3

// maxAnomalies is the maximum number of objects that are visualized.
const maxAnomalies = 3

// linearizable checks the calls on one object.
func (j *checker) linearizable(name string, ops []porcupine.Operation) porcupine.CheckResult {
	result := porcupine.CheckOperationsTimeout(objectModel, ops, checkTimeout)
	switch result {
	case porcupine.Ok:
	case porcupine.Unknown:
		j.problem("checking the %d calls on %s timed out after %s", len(ops), name, checkTimeout)
	case porcupine.Illegal:
		if len(j.found) == maxProblems {
			break
		}
		a := explain(name, ops)
		j.problem("%s", a.Text)
		if len(j.Anomalies) < maxAnomalies {
			j.Anomalies = append(j.Anomalies, a)
		}
	}
	return result
}
