package cli

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// A node with a new directory joins by itself. A node that was removed does not return.
func TestServer_Join(t *testing.T) {
	t.Parallel()
	first := oneNode(t, "n1", t.TempDir())
	r, stop := serve(t, first)
	defer stop()
	second := oneNode(t, "n2", t.TempDir())
	second = append(second[:len(second)-4], "--join", r.endpoints[0], "--log-level", "error")
	role := func(want string) {
		t.Helper()
		await(t, "n2 as "+want, func() (bool, string) {
			out := r.must(t, "cluster", "status")
			for line := range strings.Lines(out) {
				if f := strings.Fields(line); len(f) > 3 && f[0] == "n2" {
					return f[1] == want && f[3] == "true", out
				}
			}
			return want == "", out
		})
	}
	b := runner{}.background(t, second...)
	role("non_voter")
	if code := b.end(t); code != exitDone {
		t.Fatalf("exit code %d: %s", code, b.errs.String())
	}
	r.must(t, "cluster", "remove", "n2")
	b = runner{}.background(t, second...)
	removed := runner{endpoints: []string{flagOf(second, "--api-addr")}}
	await(t, "REMOVED", func() (bool, string) {
		o := removed.run(t.Context(), "cluster", "status", "--timeout", "1s")
		return strings.Contains(o.out, "REMOVED"), o.out + o.errs
	})
	role("")
	if code := b.end(t); code != exitDone {
		t.Errorf("exit code %d: %s", code, b.errs.String())
	}
}

// promotions counts the calls that make a node a voter.
type promotions struct {
	pb.ClusterClient
	calls []time.Duration
	began time.Time
}

func (p *promotions) PromoteMember(context.Context, *pb.PromoteMemberRequest, ...grpc.CallOption) (*pb.StatusResponse, error) {
	p.calls = append(p.calls, time.Since(p.began))
	if len(p.calls) == 1 {
		return nil, errors.New("no leader")
	}
	return &pb.StatusResponse{}, nil
}

// A node requests promotion after it was ready for 10 s without interruption, until it is a voter.
func TestJoiner_Vote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := &promotions{began: time.Now()}
		j := &joiner{cluster: p, id: "n4", log: slog.New(slog.DiscardHandler)}
		j.vote(t.Context(), func(context.Context) error {
			if d := time.Since(p.began); d < 3*time.Second || d == 8*time.Second {
				return errors.New("behind")
			}
			return nil
		})
		if len(p.calls) != 2 || p.calls[0] != 18*time.Second || p.calls[1] != 19*time.Second {
			t.Errorf("asked after %v, want 18 s and 19 s", p.calls)
		}
	})
}
