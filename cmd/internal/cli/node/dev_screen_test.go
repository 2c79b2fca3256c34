package node

import (
	"fmt"
	"strings"
	"testing"
)

// A status only replaces another status, and never a message or what the user has typed.
func TestStatusScreen_ReplacesOnlyItsOwnLine(t *testing.T) {
	var out strings.Builder
	isForeground := true
	screen := &statusScreen{w: &out, canRedraw: func() bool { return isForeground }}

	screen.show("1")
	screen.show("2")
	fmt.Fprintln(screen, "message")
	screen.show("3")
	screen.noteInput()
	screen.show("4")

	// A shell may have written to the terminal while the job was in the background.
	isForeground = false
	screen.show("5")
	isForeground = true
	screen.show("6")

	want := "1\n" + enterPreviousLine + "2" + returnToCursor + "message\n3\n4\n5\n6\n"
	if out.String() != want {
		t.Errorf("output = %q, want %q", out.String(), want)
	}
}
