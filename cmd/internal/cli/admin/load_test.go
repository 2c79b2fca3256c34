package admin

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestStatusLoad(t *testing.T) {
	total := &pb.AccountLoad{
		Commands: 840, Bytes: 808 << 20, Work: 1000, QueueUs: 30_000, ReplicationUs: 12_500, ApplyUs: 3000,
	}
	bulk := &pb.AccountLoad{
		Account: "bulk", Commands: 800, Bytes: 800 << 20, Work: 990, QueueUs: 31_000, ReplicationUs: 12_000, ApplyUs: 3000,
	}
	const summary = "writes 840 in the last 8 s, on average 45.5 ms: queue 30.0 ms, replication 12.5 ms, apply 3.0 ms\n" +
		"disk sync n1 1.2 ms, while writing 101 MiB/s (part of replication)\n"

	for name, tt := range map[string]struct {
		load *pb.WriteLoad
		want string
	}{
		"no leader": {nil, ""},
		"idle":      {&pb.WriteLoad{PeriodMs: 8000}, "writes none completed in the last 8 s\n"},
		"busy": {
			&pb.WriteLoad{PeriodMs: 8000, Total: total, BusiestAccounts: []*pb.AccountLoad{bulk}},
			summary + "BUSIEST ACCOUNT WORK WRITES/S BYTES/S QUEUE REPLICATION APPLY\n" +
				"bulk 99% 100.0 100 MiB 31.0 ms 12.0 ms 3.0 ms\n",
		},
		"hidden": {
			&pb.WriteLoad{PeriodMs: 8000, Total: total, OwnAccountOnly: true},
			summary + "accounts other accounts require the reader role on all databases\n",
		},
	} {
		status := &pb.StatusResponse{Writes: tt.load, Members: []*pb.MemberStatus{
			{Member: &pb.Member{NodeId: "n1"}, LogSyncUs: new(uint64(1234))}, {Member: &pb.Member{NodeId: "n2"}},
		}}

		var out strings.Builder
		for _, g := range statusLoad(status) {
			testkit.NoError(t, g.Write(&out))
		}
		if d := cmp.Diff(strings.Fields(tt.want), strings.Fields(out.String())); d != "" {
			t.Errorf("%s (-want +got): %s", name, d)
		}
	}
}
