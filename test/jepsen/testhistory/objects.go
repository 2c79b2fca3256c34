package testhistory

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/stavedb/stave/catalog"
)

// step is the input of one call for porcupine: a read or a write of one object, or a
// restore, which sets the object to its value in a snapshot.
type step struct {
	read, restored *Seen
	cmd            catalog.Command
}

// outcome is the output of a step for porcupine.
type outcome struct {
	code    catalog.Code
	version uint64 // or epoch
	count   int32
	unknown bool // any outcome is possible
}

// objectModel is the model of a key or of the layout of a table: a version and a
// value.
var objectModel = porcupine.Model{
	Init: func() any { return Seen{} },
	Step: func(state, in, out any) (bool, any) {
		s, i, o := state.(Seen), in.(step), out.(outcome)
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
	DescribeOperation: func(in, out any) string { return describe(in.(step), out.(outcome)) },
}

// write applies a write to the model, and reports whether the outcome is possible.
func write(s Seen, cmd catalog.Command, o outcome) (bool, Seen) {
	conflict := func(e catalog.Opt[uint64]) bool { return e.Set && e.V != s.Version }
	switch c := cmd.(type) {
	case catalog.PutKV:
		if conflict(c.ExpectedVersion) {
			return o.code == catalog.ErrVersionConflict, s
		}
		s = Seen{Version: s.Version + 1, Value: string(c.Value)}
		return o.code == catalog.Done && o.version == s.Version, s
	case catalog.DeleteKV:
		if s.Version == 0 && !c.IfExists {
			return o.code == catalog.ErrKeyNotExist, s
		}
		return o.code == catalog.Done, Seen{}
	case catalog.RescaleTable:
		if c.ExpectedEpoch.Set && uint64(c.ExpectedEpoch.V) != s.Version {
			return o.code == catalog.ErrVersionConflict, s
		}
		made := s == Seen{} // with one bucket
		if n := strconv.Itoa(int(c.Buckets)); n != s.Value && !(made && n == "1") {
			s = Seen{Version: s.Version + 1, Value: n}
		}
		return o.code == catalog.Done && o.version == s.Version && o.count == c.Buckets, s
	}
	return false, s
}

// bounds returns the earliest and the latest time at which each revision was made:
// after the last call with an earlier revision began, and before the first answer
// with a later revision arrived.
func (j *checker) bounds() (after, before []int64) {
	n := len(j.r.Entries)
	after, before = make([]int64, n+1), make([]int64, n+1)
	for i := range before {
		before[i] = math.MaxInt64
	}
	for i := range j.h.Ops {
		op := &j.h.Ops[i]
		if rev := int(max(op.Revision, op.Result.Revision)); op.Fate == Acked && rev > 0 && rev < n {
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

// objects checks each object with porcupine. A call of unknown outcome took effect if
// the log has it, and at the time that follows from its revision.
func (j *checker) objects() {
	byObject := map[string][]porcupine.Operation{}
	after, before := j.bounds()
	for i := range j.h.Ops {
		op := &j.h.Ops[i]
		if op.Object == "" || op.Fate == Failed {
			continue
		}
		res, call, back := op.Result, int64(op.Call), int64(op.Return)
		if op.Fate == Unknown {
			at := j.executed(op)
			if at == 0 || j.r.Entries[at].Result.Code != catalog.Done {
				continue // it changed nothing, and its caller got no result
			}
			res, call = j.r.Entries[at].Result, max(call, after[at])
			back = max(call, before[at])
		}
		o := outcome{code: res.Code, version: res.Version, count: res.Count}
		if _, ok := op.Command.(catalog.RescaleTable); ok {
			o.version = res.Epoch
		}
		in := step{read: op.Read, cmd: op.Command}
		if in.read != nil && op.Object[0] == 'l' && in.read.Version == 0 && in.read.Value == "1" {
			in.read = &Seen{} // the state of a new table
		}
		byObject[op.Object] = append(byObject[op.Object], porcupine.Operation{ClientId: op.Caller, Input: in, Call: call, Output: o, Return: back})
	}
	j.Objects = len(byObject)
	for _, problem := range linearizable(j.c.Dir(), byObject) {
		j.problem("%s", problem)
	}
}

// Restored is a restore of the whole cluster as recorded by its caller.
type Restored struct {
	Call, Return time.Duration
	Fate         Fate
	// See returns an object's value in the snapshot.
	See func(object string) Seen
}

// CheckCalls checks the calls on each object with porcupine, without a log. So a call
// of unknown outcome may have taken effect at any time after it began, or never. It
// returns the problems and writes visualizations of them to dir.
func (h *History) CheckCalls(dir string) []string {
	byObject := map[string][]porcupine.Operation{}
	for i := range h.Ops {
		op := &h.Ops[i]
		if op.Object == "" || op.Fate == Failed || op.Read == nil && op.Command == nil {
			continue
		}
		in, out := step{read: op.Read, cmd: op.Command}, outcome{code: op.Result.Code, version: op.Result.Version, count: op.Result.Count}
		out.unknown = op.Fate == Unknown
		byObject[op.Object] = append(byObject[op.Object], porcupine.Operation{ClientId: op.Caller, Input: in, Call: int64(op.Call), Output: out, Return: latest(op.Fate, op.Return)})
	}
	for name := range byObject {
		for _, r := range h.Restores {
			if r.Fate == Failed {
				continue
			}
			seen := r.See(name)
			byObject[name] = append(byObject[name],
				porcupine.Operation{ClientId: restorer, Input: step{restored: &seen}, Call: int64(r.Call), Output: outcome{}, Return: latest(r.Fate, r.Return)})
		}
	}
	return linearizable(dir, byObject)
}

// latest returns the latest time at which a call can have taken effect.
func latest(f Fate, answered time.Duration) int64 {
	if f == Unknown {
		return math.MaxInt64
	}
	return int64(answered)
}

// restorer is the id of the caller of restores in visualizations.
const restorer = 11

// judgeWithin bounds the time to check one object.
const judgeWithin = 30 * time.Second

// linearizable returns the objects whose calls are not linearizable, and writes
// visualizations of them to dir.
func linearizable(dir string, byObject map[string][]porcupine.Operation) (problems []string) {
	for _, name := range slices.Sorted(maps.Keys(byObject)) {
		switch porcupine.CheckOperationsTimeout(objectModel, byObject[name], judgeWithin) {
		case porcupine.Ok:
		case porcupine.Unknown:
			problems = append(problems, fmt.Sprintf("the calls on %s took too long to judge", name))
		case porcupine.Illegal:
			_, info := porcupine.CheckOperationsVerbose(objectModel, byObject[name], judgeWithin)
			problems = append(problems, fmt.Sprintf("the calls on %s are not linearizable: %s", name, keepObject(dir, name, info)))
		}
	}
	return problems
}
