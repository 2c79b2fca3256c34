package cli

import (
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
)

// If a member already has the requested role, a notice says so, and the exit code is 0. Adding it
// with another address is refused.
func TestCluster_AlreadySo(t *testing.T) {
	r, _ := newDev(t, 3)
	st := message[pb.StatusResponse](t, r.must(t, "cluster", "status", "-o", "json"))
	if len(st.Members) != 3 || st.Changed != nil {
		t.Fatalf("status: %+v", st)
	}
	m := st.GetMembers()[0].GetMember()
	for _, tt := range []struct{ verb, arg, want string }{
		{"add", m.GetNodeId() + "=" + m.GetRaftAddress(), "notice: nothing changed: node " + m.GetNodeId() + " is a member at " + m.GetRaftAddress() + " already; if its directory was emptied, run 'stave cluster remove " + m.GetNodeId() + "' first\n"},
		{"promote", m.GetNodeId(), "notice: nothing changed: node " + m.GetNodeId() + " votes already\n"},
	} {
		o := r.run(t.Context(), "cluster", tt.verb, tt.arg)
		if o.code != exitDone || o.errs != tt.want || !strings.Contains(o.out, m.GetRaftAddress()) {
			t.Errorf("%s: exit code %d, %q, %s", tt.verb, o.code, o.errs, o.out)
		}
		o = r.run(t.Context(), "cluster", tt.verb, tt.arg, "-o", "json")
		if o.code != exitDone || o.errs != "" {
			t.Fatalf("%s as JSON: exit code %d, %q", tt.verb, o.code, o.errs)
		}
		if got := message[pb.StatusResponse](t, o.out); got.Changed == nil || *got.Changed || len(got.Members) != 3 {
			t.Errorf("%s as JSON: %+v", tt.verb, got)
		}
	}
	r.fails(t, exitRefused, []string{"INVALID_ARGUMENT", m.GetRaftAddress(), "127.0.0.1:9"}, "cluster", "add", m.GetNodeId()+"=127.0.0.1:9")
}
