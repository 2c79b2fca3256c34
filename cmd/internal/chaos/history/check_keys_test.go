package history

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
)

func TestKeyLog_FindsViolations(t *testing.T) {
	in := func(table catalog.TableID, era int) keyCall {
		return keyCall{object: catalog.ObjectRef{Table: table}, era: era}
	}

	for name, tc := range map[string]struct {
		read string
		call keyCall
		want string
	}{
		"complete":                {"a b", in(2, 0), ""},
		"late unknown write":      {"a b unknown", in(2, 0), ""},
		"lost in the copy":        {"b", in(2, 0), "a is missing"},
		"duplicated":              {"a a b", in(2, 0), "duplicated"},
		"reordered":               {"b a", in(2, 0), "a follows row b"},
		"rejected":                {"a rejected b", in(2, 0), "was rejected"},
		"invented":                {"a b c", in(2, 0), "never written"},
		"source is served again":  {"a", in(1, 0), "b is missing"},
		"source is empty":         {"", in(1, 0), "a is missing"},
		"new era":                 {"", in(2, 2), ""},
		"duplicated in a new era": {"a a", in(2, 2), "duplicated"},
	} {
		l := newKeyLog()
		l.addWrite("a", Acked, in(1, 0))
		l.addWrite("unknown", Unknown, keyCall{})
		l.addWrite("rejected", Failed, keyCall{})
		l.addWrite("b", Acked, in(2, 0))

		err := l.addRead(strings.Fields(tc.read), tc.call)
		hasOtherText := err != nil && !strings.Contains(err.Error(), tc.want)
		if (err == nil) != (tc.want == "") || hasOtherText {
			t.Errorf("%s: got %v, want %q", name, err, tc.want)
		}
	}
}

func TestKeyLog_ForgetsOnlyTheRowsOfALoss(t *testing.T) {
	source := keyCall{object: catalog.ObjectRef{Table: 1}}
	successor := keyCall{object: catalog.ObjectRef{Table: 2}}

	for name, tc := range map[string]struct {
		isTotal bool
		read    string
		isValid bool
	}{
		"lacks the successor's row": {false, "a c", true},
		"lacks the source's row":    {false, "c", false},
		"source was deleted":        {true, "c", true},
		"lacks a later row":         {true, "", false},
	} {
		losses := []reshardLoss{{source: source.object, isTotal: tc.isTotal}}
		l := newKeyLog()
		l.addWrite("a", Acked, source)
		l.addWrite("b", Acked, successor)
		l.forget(losses)
		l.addWrite("c", Acked, source)
		l.forget(losses)

		if err := l.addRead(strings.Fields(tc.read), source); (err == nil) != tc.isValid {
			t.Errorf("%s: got %v, want valid: %t", name, err, tc.isValid)
		}
	}
}
