package tablet

import (
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestOrigin_AcceptsOnlyOwnOrAdoptingGroup(t *testing.T) {
	cluster := &pb.ClusterState{ClusterId: "c", GroupId: "new"}
	cases := map[string]struct {
		data       origin
		adoptFrom  string
		isAccepted bool
	}{
		"unused":                {origin{}, "", true},
		"own":                   {origin{Cluster: "c", Group: "new"}, "", true},
		"same cluster ID":       {origin{Cluster: "c", Group: "old"}, "", false},
		"adopted":               {origin{Cluster: "c", Group: "old"}, "old", true},
		"other group adopted":   {origin{Cluster: "c", Group: "old"}, "older", false},
		"other cluster":         {origin{Cluster: "x", Group: "old"}, "", false},
		"other cluster adopted": {origin{Cluster: "x", Group: "old"}, "old", true},
	}
	for name, c := range cases {
		err := c.data.check(cluster, c.adoptFrom)
		wantEqual(t, name, err == nil, c.isAccepted)
		if err != nil && !strings.Contains(err.Error(), `Config.AdoptFrom to "old"`) {
			t.Errorf("%s: check() = %v, want the next step", name, err)
		}
	}
}

func TestRegister_NamesClusterUnlessDataMayBeForeign(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		cluster := &pb.ClusterState{ClusterId: "c"}
		wantEqual(t, "new directory", s.claimedCluster(cluster), "c")
		testkit.NoError(t, s.checkpoints.setIncarnation(1))
		wantEqual(t, "used directory of unknown origin", s.claimedCluster(cluster), "")
		s.history.origin.Cluster = "c"
		wantEqual(t, "own directory", s.claimedCluster(cluster), "c")
	})
}
