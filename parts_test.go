package stave

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/raftnode"
)

func TestMain(m *testing.M) {
	testkit.SpeedUp()
	goleak.VerifyTestMain(m)
}

// fixedStatus is a cluster that always lists the same members.
type fixedStatus struct {
	pb.ClusterClient
	members []*pb.MemberStatus
}

func (f fixedStatus) Status(context.Context, *pb.StatusRequest, ...grpc.CallOption) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{Members: f.members}, nil
}

func TestJoin_SkipsMemberWithoutAddress(t *testing.T) {
	j := joiner{id: "n3", cluster: fixedStatus{members: []*pb.MemberStatus{
		{Member: &pb.Member{NodeId: "n1", RaftAddress: "n1:7601"}},
		{Member: &pb.Member{NodeId: "n2"}},
	}}}

	_, addrs, err := j.fetchMembers(t.Context())
	want := map[string]string{"n1": "n1:7601"}
	if err != nil || !maps.Equal(addrs, want) {
		t.Errorf("fetchMembers() = %v, %v; want %v", addrs, err, want)
	}
}

// A node requests promotion once it has been ready for 10 s without interruption, and repeats the
// request until it is a voter.
func TestJoiner_Vote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		var calls []time.Duration
		promoteWhenSteady(t.Context(), slog.New(slog.DiscardHandler), func(context.Context) error {
			if d := time.Since(began); d < 3*time.Second || d == 8*time.Second {
				return errors.New("behind")
			}
			return nil
		}, func(context.Context) error {
			calls = append(calls, time.Since(began))
			if len(calls) == 1 {
				return errors.New("no leader")
			}
			return nil
		})

		if !slices.Equal(calls, []time.Duration{18 * time.Second, 19 * time.Second}) {
			t.Errorf("requested promotion after %v, want 18 s and 19 s", calls)
		}
	})
}

// Each member has a different backup rank, and the leader ranks last.
func TestBackupRank(t *testing.T) {
	for leader, want := range map[string][]int{"n1": {2, 0, 1}, "n2": {0, 2, 1}, "n3": {0, 1, 2}, "": {0, 1, 2}} {
		members := []raftnode.MemberStatus{{ID: "n3"}, {ID: "n1"}, {ID: "n2"}}
		for i := range members {
			members[i].Leader = members[i].ID == leader
		}
		var got []int
		for _, id := range []string{"n1", "n2", "n3"} {
			got = append(got, backupRank(raftnode.Status{ID: id, Leader: leader, Members: members}))
		}
		if !slices.Equal(got, want) {
			t.Errorf("with leader %q: backup ranks = %v, want %v", leader, got, want)
		}
	}
}

// Only the tail of a long log is kept, in whole lines.
func TestRecentLog(t *testing.T) {
	var r recentLog
	for i := range 100_000 {
		fmt.Fprintf(&r, "line %d\n", i)
	}
	text := r.String()
	if len(text) < recentBytes-100 || len(text) > 2*recentBytes || !strings.HasPrefix(text, "line ") ||
		!strings.HasSuffix(text, "\nline 99999\n") {
		t.Errorf("log tail has %d bytes and starts with %.20q, want a bounded number of whole lines", len(text), text)
	}
}

// Close must release the port even if another process has a copy of the socket, as a forked child
// does until it calls exec.
func TestListener_CloseReleasesCopiedSocket(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux can shut down a listening socket")
	}

	addr := testkit.Addrs(t, 1)[0]
	for range 2 {
		l, err := tcp{}.Listen(addr)
		if err != nil {
			t.Fatal(err)
		}
		copied, err := l.(tcpListener).File()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = copied.Close() })
		_ = l.Close()
	}
}
