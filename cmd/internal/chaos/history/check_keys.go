package history

import (
	"fmt"
	"slices"

	"github.com/stavedb/stave/catalog"
)

// keyCall describes where and when a call for one key was served.
type keyCall struct {
	object catalog.ObjectRef
	// era is as in RowCall.
	era int
	// timeline changes whenever the catalog may have gone back.
	timeline timeline
	// events is the number of events in the cluster when the call started.
	events int
}

// timeline identifies a period in which the catalog has not gone back.
type timeline struct {
	incarnation catalog.Incarnation
	reverts     int
}

// ancestry is what a keyLog needs to know about reshards and disks.
type ancestry interface {
	// descendsFrom reports whether object is ancestor, or has received its rows through reshards.
	descendsFrom(object, ancestor catalog.ObjectRef) bool
	// damagedDisks counts the servers that have lost files since the cluster had the given number of events.
	damagedDisks(events int) int
}

// keyLog checks the calls for one key, which do not overlap. The key must behave like a log that only grows, with these
// exceptions:
//
//  1. A new era may lose any row.
//  2. If the catalog goes back to before a commit, the rows that only the successor had are orphaned.
//  3. Nothing repairs a source after the commit. If it comes back, it may lack rows once several disks were damaged.
type keyLog struct {
	ancestry ancestry
	writes   map[string]keyWrite
	// committed has the rows that were acknowledged or read, in their order.
	committed []committedRow
	// lastServed has the latest call that each table or partition has served.
	lastServed map[catalog.ObjectRef]keyCall
	last       keyCall
}

type keyWrite struct {
	number  int
	outcome Outcome
}

type committedRow struct {
	value  string
	object catalog.ObjectRef // the first one that was seen to have the row
}

func newKeyLog(a ancestry) *keyLog {
	return &keyLog{ancestry: a, writes: map[string]keyWrite{}, lastServed: map[catalog.ObjectRef]keyCall{}}
}

// addWrite records the write of a unique value. The call is only used if it was acknowledged.
func (l *keyLog) addWrite(value string, outcome Outcome, call keyCall) {
	l.writes[value] = keyWrite{number: len(l.writes), outcome: outcome}
	if outcome == Acked {
		l.advance(call)
		l.committed = append(l.committed, committedRow{value: value, object: call.object})
	}
}

// addRead records a read of all rows. It returns an error if they violate a guarantee.
func (l *keyLog) addRead(values []string, call keyCall) error {
	l.advance(call)
	before := l.committed

	l.committed = nil
	for _, value := range values {
		row := committedRow{value: value, object: call.object}
		if i := slices.IndexFunc(before, func(r committedRow) bool { return r.value == value }); i >= 0 {
			row = before[i]
		}
		l.committed = append(l.committed, row)
	}

	if err := l.checkWritten(values); err != nil {
		return err
	}
	return checkKept(before, values)
}

// advance forgets the rows that a call may lack.
func (l *keyLog) advance(call keyCall) {
	overlapsLoss := call.era%2 == 1
	if overlapsLoss || call.era != l.last.era {
		l.committed = nil
	}

	wentBack := call.timeline != l.last.timeline && !l.ancestry.descendsFrom(call.object, l.last.object)
	if wentBack {
		l.committed = slices.DeleteFunc(l.committed, func(r committedRow) bool {
			return !l.ancestry.descendsFrom(call.object, r.object)
		})
	}
	if wentBack && len(l.committed) > 0 {
		revived := l.committed[len(l.committed)-1].object
		if l.ancestry.damagedDisks(l.lastServed[revived].events) > 1 {
			l.committed = nil
		}
	}

	l.last = call
	l.lastServed[call.object] = call
}

// checkWritten checks that each row was written and not rejected, occurs once, and has not overtaken an acknowledged
// one. A write with an unknown outcome may arrive at any later time.
func (l *keyLog) checkWritten(values []string) error {
	seen := map[string]bool{}
	latest := "" // the write that started last, among the preceding rows
	for _, value := range values {
		write, exists := l.writes[value]
		isLatest := latest == "" || write.number > l.writes[latest].number
		switch {
		case !exists:
			return fmt.Errorf("row %s was never written", value)
		case write.outcome == Failed:
			return fmt.Errorf("row %s was rejected", value)
		case seen[value]:
			return fmt.Errorf("row %s is duplicated", value)
		case write.outcome == Acked && !isLatest:
			return fmt.Errorf("row %s follows row %s, which was written after it was acknowledged", value, latest)
		}

		seen[value] = true
		if isLatest {
			latest = value
		}
	}
	return nil
}

// checkKept checks that a read has all committed rows, in their order.
func checkKept(committed []committedRow, values []string) error {
	rest := values
	for _, row := range committed {
		i := slices.Index(rest, row.value)
		if i < 0 && slices.Contains(values, row.value) {
			return fmt.Errorf("row %s has changed its position", row.value)
		}
		if i < 0 {
			return fmt.Errorf("row %s is missing, which was acknowledged or read in %s", row.value, row.object)
		}
		rest = rest[i+1:]
	}
	return nil
}
