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
}

// keyLog checks the calls for one key, which do not overlap. The key must behave like a log that only grows, whatever
// is resharded or restored. Only a new era or a reshardLoss may lose rows.
type keyLog struct {
	writes map[string]keyWrite
	// committed has the rows that were acknowledged or read, in their order.
	committed []committedRow
	era       int // that of the last call
	losses    int // the number of those that forget has applied
}

type keyWrite struct {
	number  int
	outcome Outcome
}

type committedRow struct {
	value  string
	object catalog.ObjectRef // the first one that was seen to have the row
}

func newKeyLog() *keyLog { return &keyLog{writes: map[string]keyWrite{}} }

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

// forget gives up the rows that an operator has. The argument lists all losses so far.
func (l *keyLog) forget(losses []reshardLoss) {
	for _, loss := range losses[l.losses:] {
		l.committed = slices.DeleteFunc(l.committed, func(row committedRow) bool { return loss.covers(row.object) })
	}
	l.losses = len(losses)
}

// advance forgets the rows that a call may lack.
func (l *keyLog) advance(call keyCall) {
	overlapsLoss := call.era%2 == 1
	if overlapsLoss || call.era != l.era {
		l.committed = nil
	}
	l.era = call.era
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
