package tablet_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/tablet"
)

func TestReshard_OneBucketNeedsConfirmedKeys(t *testing.T) {
	testkit.Slow(t)
	for name, isTrimmed := range map[string]bool{"log": false, "state": true} {
		t.Run(name, func(t *testing.T) {
			runReshard(t, false, tablet.Config{}, func(t *testing.T, r *resharded) {
				r.reshard(1)
				r.stopLoad()
				if isTrimmed {
					r.trimAll(r.route().Table, 1)
				}

				cmd := r.command(4)
				cmd.KeysConfirmed = false
				err := r.admin.Reshard(t.Context(), cmd, nil)
				unconfirmed, ok := errors.AsType[*client.UnconfirmedKeysError](err)
				if !ok || strings.Count(unconfirmed.SampleKeys, "k=INT ") != 5 {
					t.Fatalf("Reshard() = %v, want five sample keys", err)
				}

				time.Sleep(time.Minute)
				if phase := r.progress().Phase(); phase != catalog.ReshardUnconfirmed || r.route().Count != 1 {
					t.Fatalf("the reshard is %s, and the table has %d buckets", phase, r.route().Count)
				}

				r.reshard(4)
				r.wantRows()
			})
		})
	}
}
