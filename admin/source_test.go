package admin

import (
	"fmt"
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func TestMostRecent(t *testing.T) {
	tests := []struct {
		name    string
		sources []Source
		want    string
	}{
		{"the same term", []Source{{Name: "a", Term: 3, Revision: 5}, {Name: "b", Term: 3, Revision: 6}}, "b"},
		{"a deposed leader", []Source{{Name: "a", Term: 3, Revision: 5}, {Name: "b", Term: 2, Revision: 9}}, "a"},
		{"two groups", []Source{{Name: "a", GroupID: "g1"}, {Name: "b", GroupID: "g2"}}, "only those of the lost one"},
		{"nothing", nil, "no state to recover from"},
	}
	for _, tt := range tests {
		best, err := MostRecent(tt.sources)
		isExpectedError := err != nil && len(tt.want) > 1 && strings.Contains(err.Error(), tt.want)
		if best.Name != tt.want && !isExpectedError {
			t.Errorf("%s: MostRecent() = %q, %v; want %q", tt.name, best.Name, err, tt.want)
		}
	}
}

func TestLostBackup(t *testing.T) {
	survivor := []Source{{Name: "n1", ClusterID: "c", GroupID: "g2", Revision: 200}}
	earlier := &pb.Backup{Name: "earlier", ClusterId: "c", GroupId: "g1", Revision: 100}
	own := &pb.Backup{Name: "own", ClusterId: "c", GroupId: "g2", Revision: 190}
	later := &pb.Backup{Name: "later", ClusterId: "c", GroupId: "g3", Revision: 300}
	foreign := &pb.Backup{Name: "foreign", ClusterId: "other", GroupId: "other", Revision: 900}

	tests := []struct {
		name       string
		candidates []*pb.Backup
		sources    []Source
		want       string
		wantErr    string
	}{
		// Its term may be higher than the survivor's.
		{name: "a lower revision", candidates: []*pb.Backup{earlier, own, foreign}, sources: survivor, want: "own"},
		{name: "none of the group", candidates: []*pb.Backup{earlier, foreign}, sources: survivor},
		{name: "an old directory", candidates: []*pb.Backup{own, later}, sources: survivor, wantErr: "later group"},
		{name: "no survivor", candidates: []*pb.Backup{own}, want: "own"},
		{name: "no survivor, two groups", candidates: []*pb.Backup{own, foreign}, wantErr: "own, foreign"},
	}
	for _, tt := range tests {
		got, err := lostBackup(tt.candidates, tt.sources)
		hasWantedErr := (err != nil) == (tt.wantErr != "") && strings.Contains(fmt.Sprint(err), tt.wantErr)
		if got.GetName() != tt.want || !hasWantedErr {
			t.Errorf("%s: lostBackup() = %q, %v; want %q, %q", tt.name, got.GetName(), err, tt.want, tt.wantErr)
		}
	}
}
