package stalllog

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestWrap_IsSynchronousWithHealthyHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var text bytes.Buffer
		log := Wrap(slog.New(slog.NewTextHandler(&text, nil)))
		log.With("node", "n1").WithGroup("peer").Info("connected", "id", "n2")
		log.Debug("below the level")

		if got := text.String(); !strings.HasSuffix(got, "msg=connected node=n1 peer.id=n2\n") {
			t.Errorf("the log is %q when the calls have returned", got)
		}
	})
}

// gatedWriter blocks until its gate is closed.
type gatedWriter struct {
	io.Writer
	gate chan struct{}
}

func (w gatedWriter) Write(p []byte) (int, error) {
	<-w.gate
	return w.Writer.Write(p)
}

func TestWrap_BlockedHandlerDelaysOneCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var text bytes.Buffer
		gate := make(chan struct{})
		log := Wrap(slog.New(slog.NewTextHandler(gatedWriter{Writer: &text, gate: gate}, nil)))

		const kept, dropped = 1 + maxQueued, 7
		start := time.Now()
		for i := range kept + dropped {
			Wrap(log.With("i", i)).Info("record")
		}
		if took := time.Since(start); took != patience {
			t.Errorf("logging took %s, want %s", took, patience)
		}

		close(gate)
		synctest.Wait()
		log.Info("recovered")

		lines := strings.Split(strings.TrimSpace(text.String()), "\n")
		if len(lines) != kept+2 {
			t.Fatalf("got %d lines, want %d", len(lines), kept+2)
		}
		for i, line := range lines[:kept] {
			if !strings.HasSuffix(line, fmt.Sprint(" i=", i)) {
				t.Fatalf("line %d is %q", i, line)
			}
		}
		if warning := lines[kept]; !strings.HasSuffix(warning, fmt.Sprint("records=", dropped)) {
			t.Errorf("the warning is %q, want %d dropped records", warning, dropped)
		}
	})
}
