package consensus

import (
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestSnapshotStore_OnlyVerifiedSnapshotReplacesOlderOnes(t *testing.T) {
	for name, tt := range map[string]struct {
		own, corrupt, loaded bool
		want                 []uint64
	}{
		"own":                   {own: true, want: []uint64{3, 2}},
		"own and corrupt":       {own: true, corrupt: true, want: []uint64{2, 1}},
		"received":              {loaded: true, want: []uint64{3, 2}},
		"received and corrupt":  {corrupt: true, want: []uint64{2, 1}},
		"received and rejected": {want: []uint64{2, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			store := testkit.Must(openSnapshots(t.TempDir(), slog.New(slog.DiscardHandler)))(t)
			write := func(index uint64, own bool) raft.SnapshotSink {
				sink := testkit.Must(store.Create(1, index, 1, raft.Configuration{}, 0, nil))(t)
				sink.(*snapshotSink).own = own
				testkit.Must(sink.Write(make([]byte, 64<<10)))(t)
				return sink
			}
			testkit.NoError(t, write(1, true).Close())
			testkit.NoError(t, write(2, true).Close())

			sink := write(3, tt.own)
			if tt.corrupt {
				content := filepath.Join(store.pathOf(sink.ID())+unfinished, contentFile)
				testkit.NoError(t, os.WriteFile(content, slices.Repeat([]byte{1}, 64<<10), 0o600))
			}
			if err := sink.Close(); (err != nil) != tt.corrupt {
				t.Errorf("Close = %v, want an error: %t", err, tt.corrupt)
			}
			testkit.NoError(t, store.finishInstall(tt.loaded))

			var got []uint64
			for _, f := range testkit.Must(store.find())(t) {
				got = append(got, f.index)
			}
			if newest, _ := store.newest(); !slices.Equal(got, tt.want) || newest != tt.want[0] {
				t.Errorf("snapshots = %v, newest = %d, want %v", got, newest, tt.want)
			}
		})
	}
}
