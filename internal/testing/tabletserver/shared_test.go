package tabletserver

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

func TestCheckShared_SecondWriterOfAKey(t *testing.T) {
	for _, tc := range []struct {
		name   string
		bucket int32
		epoch  catalog.LeaderEpoch
		want   string
	}{
		{name: "successor", epoch: 6},
		{name: "same epoch", epoch: 5, want: "both wrote in leader epoch 5"},
		{name: "deposed leader", epoch: 4, want: "follows epoch 5"},
		{name: "other bucket", bucket: 1, epoch: 6, want: "is in bucket 0 and in bucket 1"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			dir := t.TempDir()
			write := func(server catalog.ServerID, bucket int32, epoch catalog.LeaderEpoch) {
				s := newSharedStore(dir, server)
				r := tablet.Replica{Bucket: routing.TableBucket{Bucket: bucket}, LeaderEpoch: epoch}
				testkit.NoError(t, s.Lead(t.Context(), r))
				testkit.NoError(t, s.put(r.Bucket, epoch, keyValue{Key: "7", Value: "1"}))
				testkit.NoError(t, s.Follow(t.Context(), r))
			}
			_, err := tablet.ClaimDirectory(dir).Claim(t.Context(), "cluster", "not a row", false)
			testkit.NoError(t, err)

			write(0, 0, 5)
			write(1, tc.bucket, tc.epoch)

			_, err = CheckShared(dir)
			if tc.want == "" {
				testkit.NoError(t, err)
			} else if err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("CheckShared = %v, want %q", err, tc.want)
			}
		})
	}
}
