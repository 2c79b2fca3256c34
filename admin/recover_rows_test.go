package admin

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
)

// The last renewal of a dead process can commit after the recovery has started.
func TestRecover_LateRenewalIsNoSignOfLife(t *testing.T) {
	const ttl = 1000
	live := func(renewTime catalog.Millis) *catalog.Server {
		return &catalog.Server{Incarnation: 1, Live: true, TTL: ttl, RenewTime: renewTime}
	}

	tests := []struct {
		name     string
		lost     *catalog.Server
		wantWait bool
	}{
		{name: "one late renewal", lost: live(300), wantWait: true},
		{name: "renewals for one TTL", lost: live(ttl), wantWait: true},
		{name: "renewals for more than a TTL", lost: live(ttl + 1)},
		{name: "expired after a late renewal", lost: &catalog.Server{Incarnation: 1, TTL: ttl, RenewTime: 300}},
		{name: "started again", lost: &catalog.Server{Incarnation: 2, Live: true, TTL: ttl, RenewTime: 300}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			before := map[catalog.ServerID]*catalog.Server{0: live(0), 1: live(0)}
			now := map[catalog.ServerID]*catalog.Server{0: live(2 * ttl), 1: tt.lost}

			err := checkAccountedFor(Recovery{Lost: []catalog.ServerID{1}}, "", before, now)

			waits := err != nil && strings.Contains(err.Error(), "tablet server 1 is listed as lost")
			if waits != tt.wantWait || (err != nil && !waits) {
				t.Errorf("checkAccountedFor() = %v, want a wait for server 1: %t", err, tt.wantWait)
			}
		})
	}
}

func TestCheckSourcesHaveRows(t *testing.T) {
	// bucket returns a source's bucket with the log lengths of servers 0 and 1. The suspects have their old directories.
	bucket := func(id int32, first, second int64, suspect ...int32) *pb.Bucket {
		return &pb.Bucket{Table: "db.t", Bucket: id, SuccessorBuckets: 4, State: &pb.BucketState{
			Ready: true, Replicas: []int32{0, 1}, Suspect: suspect,
			Logs: []*pb.LogEnd{{ServerId: 0, Offset: first}, {ServerId: 1, Offset: second}},
		}}
	}
	unreported := bucket(1, 5, 5, 0, 1)
	unreported.State.Logs = unreported.GetState().GetLogs()[:1]

	for name, tt := range map[string]struct {
		buckets []*pb.Bucket
		want    string
	}{
		"complete":                  {[]*pb.Bucket{bucket(0, 5, 5, 0, 1), bucket(1, 5, 4, 0, 1)}, ""},
		"a bucket never had a row":  {[]*pb.Bucket{bucket(0, 5, 5, 0, 1), bucket(1, 0, 0, 0, 1)}, ""},
		"one server was wiped":      {[]*pb.Bucket{bucket(0, 5, 0, 0), bucket(1, 5, 0, 0)}, ""},
		"deleted":                   {[]*pb.Bucket{bucket(0, 0, 0, 0, 1), bucket(1, 0, 0, 0, 1)}, "those of bucket 0"},
		"one missed the deletion":   {[]*pb.Bucket{bucket(0, 5, 0, 0, 1), bucket(1, 5, 0, 0, 1)}, "those of bucket 0"},
		"a bucket lost its servers": {[]*pb.Bucket{bucket(0, 5, 5, 0, 1), bucket(1, 0, 0)}, "those of bucket 1"},
		"a report is missing":       {[]*pb.Bucket{bucket(0, 5, 5, 0, 1), unreported}, "server 1 has not reported"},
	} {
		reports := logReports{
			servers: map[catalog.ServerID]*catalog.Server{0: {Live: true}, 1: {Live: true}},
			reused:  reusedIDs{}.with("table db.other", 1),
		}
		err := checkSourcesHaveRows(tt.buckets, reports)
		if got := fmt.Sprint(err); !strings.Contains(got, cmp.Or(tt.want, "<nil>")) {
			t.Errorf("%s: got %v, want %q", name, err, tt.want)
		}
	}
}
