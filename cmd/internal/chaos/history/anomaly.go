package history

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
)

// Anomaly describes an object whose calls are not linearizable.
type Anomaly struct {
	Object string
	// At is the start time of the first call that cannot be linearized. Text describes that call.
	At   time.Duration
	Text string
	// HTML is Porcupine's visualization of the calls. Callers contains the caller ID for each row
	// of the visualization.
	HTML    string
	Callers []int
}

// explain describes why an object's calls are not linearizable. It finds the longest valid order of
// the calls, and reports the first call that cannot be appended to it.
func explain(name string, ops []porcupine.Operation) Anomaly {
	var callers []int // renumber the callers, because the visualization has a row for every ID up to the highest
	for _, op := range ops {
		callers = append(callers, op.ClientId)
	}

	slices.Sort(callers)
	callers = slices.Compact(callers)
	rows := slices.Clone(ops)
	for i, op := range ops {
		rows[i].ClientId = slices.Index(callers, op.ClientId)
	}

	layout := ops[0].Input.(step).layout
	model := objectModel
	model.DescribeState = func(s any) string { return describeState(s.(Seen), layout) }
	_, info := porcupine.CheckOperationsVerbose(model, rows, checkTimeout)
	var page strings.Builder
	if err := porcupine.Visualize(model, info, &page); err != nil {
		page.WriteString(err.Error())
	}

	var longest []int
	for _, order := range info.PartialLinearizations()[0] {
		if len(order) > len(longest) {
			longest = order
		}
	}

	state := model.Init()
	cause := ""
	ordered := map[int]bool{}
	for _, i := range longest {
		op := ops[i]
		ordered[i] = true

		before := state
		_, state = model.Step(state, op.Input, op.Output)
		if state != before {
			cause = fmt.Sprintf(" after [%s] by caller %d", model.DescribeOperation(op.Input, op.Output), op.ClientId)
		}
	}

	var rest []porcupine.Operation
	for i, op := range ops {
		if !ordered[i] {
			rest = append(rest, op)
		}
	}

	a := Anomaly{
		Object: name, Text: "the calls on " + name + " are not linearizable", HTML: page.String(), Callers: callers,
	}
	if len(rest) > 0 {
		stuck := slices.MinFunc(rest, func(a, b porcupine.Operation) int { return cmp.Compare(a.Return, b.Return) })
		a.At = time.Duration(stuck.Call)
		a.Text = fmt.Sprintf("%s: at %s, caller %d got [%s], but the state was [%s]%s", name, seconds(a.At),
			stuck.ClientId, model.DescribeOperation(stuck.Input, stuck.Output), model.DescribeState(state), cause)
	}
	return a
}

func describeState(s Seen, layout bool) string {
	switch {
	case layout:
		return fmt.Sprintf("epoch %d, %s buckets", s.Version, cmp.Or(s.Value, "1"))
	case s == Seen{}:
		return "absent"
	}
	return fmt.Sprintf("%q v%d", s.Value, s.Version)
}

// describe formats a call as "request -> response".
func describe(in step, out output) string {
	if in.read != nil {
		return "read -> " + describeState(*in.read, in.layout)
	}
	if in.restored != nil {
		return "restore -> " + describeState(*in.restored, in.layout)
	}

	request := in.cmd.Kind().String()
	response := fmt.Sprintf("v%d", out.version)
	switch c := in.cmd.(type) {
	case catalog.PutKV:
		request = fmt.Sprintf("put %q", c.Value)
		if c.ExpectedVersion.Set {
			request += fmt.Sprintf(" if v%d", c.ExpectedVersion.V)
		}
	case catalog.DeleteKV:
		request = "delete"
		response = "ok"
	case catalog.RescaleTable:
		request = fmt.Sprintf("rescale to %d", c.Buckets)
		if c.ExpectedEpoch.Set {
			request += fmt.Sprintf(" if epoch %d", c.ExpectedEpoch.V)
		}
		response = fmt.Sprintf("epoch %d", out.version)
	case state.WriteZnodes:
		request = fmt.Sprintf("write %q in %d operations", registerValue(c), len(c.Ops))
	}

	switch {
	case out.unknown:
		response = "unknown"
	case out.code != catalog.Done:
		response = out.code.String()
	case out.znode != 0:
		response = fmt.Sprintf("error %d", out.znode)
	}
	return request + " -> " + response
}
