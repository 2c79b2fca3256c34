package cli

import (
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

// If a member already has the requested role, the command prints a notice and exits with 0. Adding
// the member with a different address is rejected.
func TestCluster_NoOpMembershipChange(t *testing.T) {
	t.Parallel()
	r, _ := newDev(t, 3)
	st := message[pb.StatusResponse](t, r.must(t, "cluster", "status", "-o", "json"))
	if len(st.Members) != 3 || st.Changed != nil {
		t.Fatalf("status = %+v, want 3 members and no changed field", st)
	}

	m := st.GetMembers()[0].GetMember()
	for _, tt := range []struct{ subcommand, arg, want string }{
		{
			"add", m.GetNodeId() + "=" + m.GetRaftAddress(),
			"notice: nothing changed: node " + m.GetNodeId() + " is already a member at " + m.GetRaftAddress() +
				"; if its data directory was wiped, run 'stave replace " + m.GetNodeId() + "'\n",
		},
		{"promote", m.GetNodeId(), "notice: nothing changed: node " + m.GetNodeId() + " is already a voter\n"},
	} {
		o := r.run(t.Context(), "cluster", tt.subcommand, tt.arg)
		if o.code != command.ExitOK || o.errs != tt.want || !strings.Contains(o.out, m.GetRaftAddress()) {
			t.Errorf("%s: exit code = %d, stderr = %q, stdout = %s; want success with a notice and the status", tt.subcommand,
				o.code, o.errs, o.out)
		}
		o = r.run(t.Context(), "cluster", tt.subcommand, tt.arg, "-o", "json")
		if o.code != command.ExitOK || o.errs != "" {
			t.Fatalf("%s -o json: exit code = %d, stderr = %q, want success and no stderr output", tt.subcommand, o.code, o.errs)
		}
		if got := message[pb.StatusResponse](t, o.out); got.Changed == nil || *got.Changed || len(got.Members) != 3 {
			t.Errorf("%s -o json printed %+v, want 3 members and changed = false", tt.subcommand, got)
		}
	}

	r.fails(t, command.ExitFailure, []string{"INVALID_ARGUMENT", m.GetRaftAddress(), "127.0.0.1:9"}, "cluster", "add",
		m.GetNodeId()+"=127.0.0.1:9")
}
