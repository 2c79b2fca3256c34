package raftnode

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
)

// Open rejects a directory that has lost its log, or has lost its term and vote. Otherwise, the
// node could be missing entries that it acknowledged, or could vote twice in a term.
func TestOpen_ForgottenTerm(t *testing.T) {
	for _, lost := range []string{"stable-?.db", "wal"} {
		t.Run(lost, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 1, nil)
				n := c.leader()
				c.propose(n, catalog.CreateDatabase{Name: "shop"})
				deadline := time.Now().Add(10 * time.Second)
				for !n.startedOnce() && time.Now().Before(deadline) {
					time.Sleep(10 * time.Millisecond)
				}

				c.stop("n1")
				cfg := c.config("n1")
				files, err := filepath.Glob(filepath.Join(cfg.Dir, "raft", lost))
				if err != nil || len(files) == 0 {
					t.Fatalf("Glob(%s) matched %d files with error %v, want at least one file", lost, len(files), err)
				}

				for _, f := range files {
					if err := os.RemoveAll(f); err != nil {
						t.Fatal(err)
					}
				}

				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()

				again, err := Open(ctx, cfg)
				if err == nil {
					err = errors.Join(errors.New("opened"), again.Close())
				}
				if !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), "stave cluster remove n1") {
					t.Errorf("Open without %s = %v, want ErrCorrupt with the command to replace the node", lost, err)
				}
			})
		})
	}
}
