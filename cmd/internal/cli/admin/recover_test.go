package admin

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/snapshots"
	"github.com/stavedb/stave/stavetest"
)

// The recovery plan suggests a new cluster only as a last resort. It recovers from the member with
// the most up-to-date log, as defined by Raft's election rule.
func TestPlanRecovery(t *testing.T) {
	const voter, nonVoter = pb.MemberRole_MEMBER_ROLE_VOTER, pb.MemberRole_MEMBER_ROLE_NON_VOTER
	member := func(id string, role pb.MemberRole, log ...uint64) *pb.MemberStatus {
		m := &pb.MemberStatus{Member: &pb.Member{NodeId: id}, Role: role, Reachable: new(bool)}
		if len(log) == 2 {
			*m.Reachable = true
			m.LogTerm = &log[0]
			m.LogIndex = &log[1]
		}
		return m
	}

	full := member("b", voter, 2, 8)
	full.Conditions = []*pb.Condition{{Code: "NO_SPACE"}}

	for _, tt := range []struct {
		name    string
		leader  string
		members []*pb.MemberStatus
		best    string
		lost    bool
		want    string
	}{
		{"all healthy", "a", []*pb.MemberStatus{
			member("a", voter, 2, 9), member("b", voter, 2, 9),
		}, "", false, "nothing to recover"},
		{"one of three", "a", []*pb.MemberStatus{
			member("a", voter, 2, 9), member("b", voter, 2, 9), member("c", voter),
		}, "", false, "stave cluster remove c"},
		{
			"two of three", "",
			[]*pb.MemberStatus{member("a", voter), member("b", voter, 2, 9), member("c", voter)},
			"b", true,
			"If enough of a, c can be restarted",
		},
		{"half of four", "", []*pb.MemberStatus{
			member("a", voter), member("b", voter, 3, 5), member("c", voter, 2, 9), member("d", voter),
		}, "b", true, "a quorum requires 3"},
		{"the same term", "", []*pb.MemberStatus{
			member("a", voter, 3, 5), member("b", voter, 3, 6), member("c", voter), member("d", voter), member("e", voter),
		}, "b", true, "On the host of b"},
		{"non-voter has the longest log", "", []*pb.MemberStatus{
			member("a", voter, 3, 5), member("b", nonVoter, 3, 6), member("c", voter), member("d", voter),
		}, "b", true, "On the host of b"},
		{
			"no leader", "",
			[]*pb.MemberStatus{member("a", voter, 2, 9), member("b", voter, 2, 8), member("c", voter)},
			"a",
			false, "a quorum, but there is no leader",
		},
		{"one down and one full", "a", []*pb.MemberStatus{
			member("a", voter, 2, 9), full, member("c", voter),
		}, "a", false, "b cannot write to disk"},
		{"nobody", "", []*pb.MemberStatus{
			member("a", voter), member("b", voter), member("c", voter),
		}, "", true, "0 of 3 voters are reachable"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p := planRecovery(&pb.StatusResponse{
				Header: &pb.ResponseHeader{Leader: &pb.LeaderHint{NodeId: tt.leader}}, Members: tt.members,
				Cluster: &pb.ClusterState{MemberSettings: &pb.MemberSettings{Voters: 3, RemoveAfterMs: 60_000}},
			})
			if text := strings.Join(p.Steps, "\n"); p.Best != tt.best || p.Lost != tt.lost ||
				!strings.Contains(text, tt.want) || strings.Contains(text, "--voters 3 --remove-after 1m0s") != (p.Best != "") {
				t.Errorf("unexpected recovery plan with Best = %q and Lost = %t:\n%s", p.Best, p.Lost, text)
			}
		})
	}
}

// The survivor was cut off before the last writes, which only a backup has.
func TestPlanRecovery_NewerBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		c := stavetest.NewCluster(t, 3, func(cfg *stave.Config) {
			cfg.Backup = stave.BackupConfig{Dir: dir, Interval: time.Minute}
		})
		c.Isolate("n3")
		c.Leader()
		testkit.Must(c.Server("n1").Client().Put(t.Context(), "late", nil))(t)
		time.Sleep(20 * time.Second)
		c.Crash("n1")
		c.Crash("n2")
		c.Heal()

		foreign := filepath.Join(dir, "other-20300101T000000Z-999999.stave")
		testkit.NoError(t, os.WriteFile(foreign, nil, 0o600))
		for _, survivor := range []string{"running", "restarted"} {
			request := &pb.StatusRequest{QueryMembers: true, QueryBackups: true}
			plan := planRecovery(testkit.Must(pb.NewClusterClient(c.Client()).Status(t.Context(), request))(t))
			path := filepath.Join(dir, plan.Backup)
			if steps := strings.Join(plan.Steps, "\n"); !strings.Contains(steps, "restore "+path+" --or-newer left.stave") {
				t.Fatalf("the plan of a %s survivor does not restore a backup:\n%s", survivor, steps)
			}

			file := testkit.Must(os.ReadFile(path))(t)
			backup := testkit.Must(snapshots.Read(bytes.NewReader(file), state.CurrentLevel))(t)
			if _, ok := backup.State.KeyValue("late"); !ok {
				t.Errorf("%s lacks the last write", path)
			}
			c.Restart("n3")
		}
	})
}

func TestChooseSource(t *testing.T) {
	for _, tt := range []struct {
		backup     *pb.BackupStatus
		file, want string
	}{
		{nil, "left.stave", "no backup destination"},
		{&pb.BackupStatus{Error: "denied"}, "left.stave", "unknown: denied"},
		{&pb.BackupStatus{Location: "/b"}, "left.stave", "/b has no backup"},
		{&pb.BackupStatus{Name: "f", Revision: 7}, "left.stave", "is not newer"},
		{&pb.BackupStatus{Location: "s3://b/p?region=r", Name: "f", Revision: 8}, "'s3://b/p/f?region=r'", "revision 8"},
	} {
		survivor := &pb.MemberStatus{AppliedRevision: new(uint64(7))}
		file, advice := new(recovery).chooseSource(&pb.StatusResponse{Backup: tt.backup}, survivor)
		if file != tt.file || !strings.Contains(strings.Join(advice, " "), tt.want) {
			t.Errorf("chooseSource(%v) = %s, %q; want %s, %q", tt.backup, file, advice, tt.file, tt.want)
		}
	}
}
