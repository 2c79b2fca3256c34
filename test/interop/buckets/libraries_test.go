package buckets

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testproc"
	"github.com/stavedb/stave/test/interop/internal/maven"
)

// These are the special results that Buckets.java can return instead of a bucket number.
const (
	rejected = -1
	none     = -2
)

// answer holds the buckets that the libraries compute for one row.
type answer struct {
	fluss  int32 // bucket computed by Fluss, or none if the format is Hudi
	lake   int32 // the constant none if the table has no lake
	stored int32 // the lake's bucket for the row as read back from Fluss's log, or the constant none
}

// agrees reports whether every library that has a result computes the given bucket.
func (a answer) agrees(bucket int32) bool {
	same := func(b int32) bool { return b == bucket || b == none }
	return bucket >= 0 && same(a.fluss) && same(a.lake) && same(a.stored)
}

// libraries is a JVM that runs Buckets.java.
type libraries struct {
	t   *testing.T
	jvm *testproc.Process
	in  io.Writer
	out *bufio.Reader
}

func startLibraries(t *testing.T) *libraries {
	t.Helper()
	classes, err := maven.Resolve(t.Context(), "testdata/pom.xml")
	testkit.NoError(t, err)
	classes, err = maven.Compile(t.Context(), classes, "testdata/java")
	testkit.NoError(t, err)
	cmd := exec.Command("java", append(testproc.SmallJVM("512m"),
		"--add-opens=java.base/java.nio=ALL-UNNAMED", "-cp", classes.String(), "Buckets")...)
	in, err := cmd.StdinPipe()
	testkit.NoError(t, err)
	out, err := cmd.StdoutPipe()
	testkit.NoError(t, err)
	jvm, err := testproc.Start(cmd, filepath.Join(t.TempDir(), "java.log"))
	testkit.NoError(t, err)
	t.Cleanup(jvm.Kill)
	return &libraries{t: t, jvm: jvm, in: in, out: bufio.NewReader(out)}
}

// buckets returns one answer for each row.
func (l *libraries) buckets(t *table, rows [][]cell) []answer {
	l.t.Helper()
	var request bytes.Buffer
	request.WriteString(t.String())
	for _, row := range rows {
		request.WriteString("\nrow")
		for _, c := range row {
			request.WriteString("\t" + c.text)
		}
	}

	request.WriteString("\nflush\n")
	// Write concurrently, because the JVM stops reading when its output pipe is full.
	written := make(chan error, 1)
	go func() {
		_, err := request.WriteTo(l.in)
		written <- err
	}()

	answers := make([]answer, len(rows))
	for i := range answers {
		a := &answers[i]
		if _, err := fmt.Fscanln(l.out, &a.fluss, &a.lake, &a.stored); err != nil {
			l.t.Fatal(l.jvm.Explain(fmt.Errorf("read the buckets of %s: %w", t, err)))
		}
	}

	testkit.NoError(l.t, <-written)
	return answers
}

// String returns the line that defines t for Buckets.java.
func (t *table) String() string {
	c := t.command()
	fields := []string{
		"table", t.format, t.storage, fmt.Sprint(t.count),
		strings.Join(c.PrimaryKey, ","), strings.Join(c.PartitionKeys, ","), strings.Join(c.BucketKeys, ","),
	}
	for _, typ := range t.types {
		fields = append(fields, string(typ))
	}
	return strings.Join(fields, "\t")
}
