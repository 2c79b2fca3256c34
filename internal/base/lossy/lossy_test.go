package lossy

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestWriter_DropsWholeRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		read, write := io.Pipe()
		l := NewWriter(write, true)
		record := []byte(strings.Repeat("x", 999) + "\n")
		dropped := 0
		start := time.Now()
		for range 2000 {
			if _, err := l.Write(record); err != nil {
				dropped++
			}
		}

		if time.Since(start) != outputPatience || dropped == 0 {
			t.Errorf("the writes took %s, and %d were dropped", time.Since(start), dropped)
		}

		go func() { l.Flush(); write.Close() }()
		all, _ := io.ReadAll(read)
		if want := strings.Repeat(string(record), 2000-dropped) + fmt.Sprint("dropped ", dropped,
			" log records"); !bytes.HasPrefix(all, []byte(want)) {
			t.Errorf("the output ends with %q", all[len(all)-100:])
		}
	})
}
