package health

import (
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// The bucket counts are incomplete during a failover, so the failover itself is a problem.
func TestHealth_FailoverIsAProblem(t *testing.T) {
	t.Parallel()
	if got := DataProblems(&pb.StateCounts{Servers: 3, FailingOverServers: 1}); len(got) != 1 {
		t.Errorf("problems = %+v, want one for the failover", got)
	}
}
