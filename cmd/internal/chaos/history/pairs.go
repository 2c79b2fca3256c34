package history

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
)

// A pair is an action of an operator during an ongoing state. Bugs hide in the pairs that no run has had.

// ongoing is a state of a Subject, or duringFault.
type ongoing string

const (
	duringDrop       ongoing = "a drop"
	duringReshard    ongoing = "a reshard"
	duringKeptSource ongoing = "a kept source"
	duringFault      ongoing = "a fault"
)

var ongoingStates = []ongoing{duringDrop, duringReshard, duringKeptSource, duringFault}

// subjectActions concern one Subject, and only pair with its own states.
var subjectActions = []string{"reshard", "cancel", "move", "drop", "undrop", "purge"}

// clusterActions has the names of the other actions, by the kind of their event. They pair with the states of all subjects.
var clusterActions = map[string]string{
	"restore":          "restore",
	"stave-recover":    "stave recover",
	"revert":           "reverted nodes",
	"new-group":        "new cluster",
	"machine-removed":  "machine removal",
	"machine-replaced": "machine replacement",
	"rescale":          "rescale",
	"expire":           "expiry",
}

// impossiblePairs has the rule that prevents each pair that cannot occur.
var impossiblePairs = map[string]string{
	pairOf("reshard", duringDrop):    "a dropped object has no name",
	pairOf("cancel", duringDrop):     "a drop cancels the reshard",
	pairOf("move", duringDrop):       "only the removal of a machine moves dropped rows",
	pairOf("drop", duringDrop):       "a dropped object has no name",
	pairOf("undrop", duringReshard):  "a drop cancels the reshard",
	pairOf("purge", duringReshard):   "a drop cancels the reshard",
	pairOf("reshard", duringReshard): "an object has one reshard at a time",
}

const pairSeparator = " during "

func pairOf(action string, state ongoing) string { return action + pairSeparator + string(state) }

// IsPair reports whether a name in Report.Counts is that of a pair.
func IsPair(name string) bool { return strings.Contains(name, pairSeparator) }

// DescribePairs returns a table of the pairs in the sum of some reports' counts, and those that could occur but do not.
func DescribePairs(counts map[string]int) (table string, missing []string) {
	var b strings.Builder
	b.WriteString("pairs: how often an action occurred during a state; a dash means that it cannot\n")
	fmt.Fprintf(&b, "%20s", "during")
	for _, state := range ongoingStates {
		fmt.Fprintf(&b, "%15s", state)
	}

	for _, action := range slices.Concat(subjectActions, slices.Sorted(maps.Values(clusterActions))) {
		fmt.Fprintf(&b, "\n%-20s", action)
		for _, state := range ongoingStates {
			pair := pairOf(action, state)
			cell := fmt.Sprint(counts[pair])
			if impossiblePairs[pair] != "" {
				cell = "-"
			} else if counts[pair] == 0 {
				missing = append(missing, pair)
			}
			fmt.Fprintf(&b, "%15s", cell)
		}
	}
	return b.String(), missing
}

// subjectEvent is an action, or else the start or end of a state.
type subjectEvent struct {
	at     time.Duration
	action string
	subjectState
	isOn bool
}

type subjectState struct {
	subject *Subject
	state   ongoing
}

func (h *History) addAction(s *Subject, action string) {
	h.addSubjectEvent(subjectEvent{action: action, subjectState: subjectState{subject: s}})
}

func (h *History) setOngoing(s *Subject, state ongoing, isOn bool) {
	h.addSubjectEvent(subjectEvent{subjectState: subjectState{subject: s, state: state}, isOn: isOn})
}

func (h *History) addSubjectEvent(e subjectEvent) {
	h.mu.Lock()
	defer h.mu.Unlock()
	e.at = h.now()
	h.subjectEvents = append(h.subjectEvents, e)
}

// countPairs adds the pairs of a run to counts. Events without a subject concern the cluster.
func countPairs(ofSubjects []subjectEvent, ofCluster []cluster.Event, counts map[string]int) {
	if len(ofSubjects) == 0 {
		return
	}

	all := slices.Clone(ofSubjects)
	for _, e := range ofCluster {
		if action := clusterActions[e.Kind]; action != "" {
			all = append(all, subjectEvent{at: e.At, action: action})
		}
		all = append(all, subjectEvent{at: e.At, subjectState: subjectState{state: duringFault}, isOn: e.Faulty})
	}
	slices.SortStableFunc(all, func(a, b subjectEvent) int { return cmp.Compare(a.at, b.at) })

	isOn := map[subjectState]bool{}
	for _, e := range all {
		if e.action == "" {
			isOn[e.subjectState] = e.isOn
			continue
		}

		pairs := map[string]bool{}
		for current, on := range isOn {
			isRelated := e.subject == nil || current.subject == nil || current.subject == e.subject
			if on && isRelated {
				pairs[pairOf(e.action, current.state)] = true
			}
		}
		for pair := range pairs {
			counts[pair]++
		}
	}
}
