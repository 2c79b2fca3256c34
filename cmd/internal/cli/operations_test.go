package cli

import (
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
)

// docs/reference/metrics.md lists every metric of a node.
func TestOperations_Metrics(t *testing.T) {
	t.Parallel()
	doc, err := os.ReadFile("../../../docs/reference/metrics.md")
	if err != nil {
		t.Fatal(err)
	}

	_, d := newDev(t, 1)
	// The request goes to this test's own server.
	resp, err := http.Get("http://" + d.HTTPAddrs[0] + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close() // the file is read-only

	text, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("fetching metrics failed: status %s, error %v", resp.Status, err)
	}

	n := 0
	for line := range strings.Lines(string(text)) {
		name, ok := strings.CutPrefix(line, "# HELP stave_")
		if !ok {
			continue
		}
		n++
		name, _, _ = strings.Cut("stave_"+name, " ")
		if !strings.Contains(string(doc), "`"+name+"`") {
			t.Errorf("%s is not in docs/reference/metrics.md", name)
		}
	}

	if n < 20 {
		t.Errorf("found %d metrics, want at least 20", n)
	}
}
