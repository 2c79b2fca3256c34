package main

import (
	"fmt"
	"strings"
	"testing"
)

// The example prints the expected output.
func TestRun(t *testing.T) {
	var out strings.Builder
	printf := func(format string, args ...any) { out.WriteString(fmt.Sprintf(format, args...) + "\n") }
	err := run(t.Context(), t.TempDir(), printf)
	if err != nil {
		t.Fatalf("example failed: %v\noutput:\n%s", err, out.String())
	}

	const want = `CreateDatabase took effect: true
CreateTable took effect: true
CreatePartitions took effect: true
RescaleTable took effect: true
CreatePartitions took effect: true
monday has 4 buckets
tuesday has 6 buckets
rejected: VERSION_CONFLICT
watched: DropPartitions of monday
`
	if out.String() != want {
		t.Errorf("got\n%s\nwant\n%s", out.String(), want)
	}
}
