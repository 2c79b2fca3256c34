package raftnode

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stavedb/stave/catalog"
)

// A node counts every appended entry once and measures the duration of each append. After Close,
// another node can use the same registerer.
func TestNode_Metrics(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		reg := prometheus.NewRegistry()
		c := newCluster(t, 1, func(cfg *Config) { cfg.Registerer = reg })
		n := c.leader()
		c.propose(n, catalog.PutKV{Key: "k", Value: []byte("v")})
		synctest.Wait() // ensure that no append is in flight while the test reads the metrics
		last := n.Status().LastIndex
		families, err := reg.Gather()
		mustDo(t, err)
		found := map[string]bool{}
		for _, f := range families {
			found[f.GetName()] = true
			if !strings.HasPrefix(f.GetName(), "stave_") || f.GetHelp() == "" {
				t.Errorf("metric %q has help %q, want the stave_ prefix and a help text", f.GetName(), f.GetHelp())
			}

			for _, m := range f.GetMetric() {
				h := m.GetHistogram()
				switch f.GetName() {
				case "stave_raft_append_entries":
					if h.GetSampleSum() != float64(last) || h.GetSampleCount() == 0 {
						t.Errorf("histogram counts %v entries in %d appends, want %d entries", h.GetSampleSum(), h.GetSampleCount(), last)
					}
				case "stave_raft_append_duration_seconds":
					if h.GetSampleCount() == 0 {
						t.Error("no append was timed")
					}
				}
			}
		}

		for _, name := range []string{
			"stave_raft_append_entries", "stave_raft_append_duration_seconds", "stave_raft_term",
			"stave_catalog_keys", "stave_build_info",
		} {
			if !found[name] {
				t.Errorf("metric %s is missing", name)
			}
		}

		c.stop("n1")
		families, err = reg.Gather()
		if err != nil || len(families) > 0 {
			t.Errorf("%d metrics remain after Close, want 0 (error: %v)", len(families), err)
		}
	})
}
