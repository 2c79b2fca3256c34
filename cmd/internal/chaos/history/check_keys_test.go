package history

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
)

// forkedTables is an ancestry in which tables 2 and 3 both succeed table 1. Its value is the number of damaged disks.
type forkedTables int

func (forkedTables) descendsFrom(object, ancestor catalog.ObjectRef) bool {
	return object == ancestor || ancestor.Table == 1
}

func (f forkedTables) damagedDisks(int) int { return int(f) }

func TestKeyLog_FindsViolations(t *testing.T) {
	in := func(table catalog.TableID, reverts, era int) keyCall {
		return keyCall{object: catalog.ObjectRef{Table: table}, timeline: timeline{reverts: reverts}, era: era}
	}

	for name, tc := range map[string]struct {
		read    string
		call    keyCall
		damaged forkedTables
		want    string
	}{
		"complete":                    {"a b", in(2, 0, 0), 0, ""},
		"late unknown write":          {"a b unknown", in(2, 0, 0), 0, ""},
		"lost in the copy":            {"b", in(2, 0, 0), 2, "a is missing"},
		"duplicated":                  {"a a b", in(2, 0, 0), 0, "duplicated"},
		"reordered":                   {"b a", in(2, 0, 0), 0, "a follows row b"},
		"rejected":                    {"a rejected b", in(2, 0, 0), 0, "was rejected"},
		"invented":                    {"a b c", in(2, 0, 0), 0, "never written"},
		"stale source":                {"a", in(1, 0, 0), 0, "b is missing"},
		"restored source":             {"a", in(1, 1, 0), 0, ""},
		"restored and resharded":      {"a", in(3, 1, 0), 0, ""},
		"restored source lacks a row": {"", in(1, 1, 0), 1, "a is missing"},
		"restored source has decayed": {"", in(1, 1, 0), 2, ""},
		"restored successor":          {"a", in(2, 1, 0), 2, "b is missing"},
		"new era":                     {"", in(2, 0, 2), 0, ""},
		"duplicated in a new era":     {"a a", in(2, 0, 2), 0, "duplicated"},
	} {
		l := newKeyLog(tc.damaged)
		l.addWrite("a", Acked, in(1, 0, 0))
		l.addWrite("unknown", Unknown, keyCall{})
		l.addWrite("rejected", Failed, keyCall{})
		l.addWrite("b", Acked, in(2, 0, 0))

		err := l.addRead(strings.Fields(tc.read), tc.call)
		hasOtherText := err != nil && !strings.Contains(err.Error(), tc.want)
		if (err == nil) != (tc.want == "") || hasOtherText {
			t.Errorf("%s: got %v, want %q", name, err, tc.want)
		}
	}
}
