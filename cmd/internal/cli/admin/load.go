package admin

import (
	"cmp"
	"fmt"
	"strings"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/base/bytesize"
)

// statusLoad returns where the time of recent writes went, and who caused the work.
func statusLoad(r *pb.StatusResponse) []*command.Grid {
	load := r.GetWrites()
	if load == nil {
		return nil
	}

	total := load.GetTotal()
	seconds := float64(load.GetPeriodMs()) / 1000
	bytesPerSecond := func(a *pb.AccountLoad) string { return bytesize.Format(int64(float64(a.GetBytes()) / seconds)) }

	summary := command.NewGrid()
	if total.GetCommands() == 0 {
		summary.Add("writes", fmt.Sprintf("none completed in the last %.0f s", seconds))
		return []*command.Grid{summary}
	}

	summary.Add("writes", fmt.Sprintf("%d in the last %.0f s, on average %s: queue %s, replication %s, apply %s",
		total.GetCommands(), seconds, millisText(total.GetQueueUs()+total.GetReplicationUs()+total.GetApplyUs()),
		millisText(total.GetQueueUs()), millisText(total.GetReplicationUs()), millisText(total.GetApplyUs())))
	if syncs := syncsText(r); syncs != "" {
		summary.Add("disk sync", fmt.Sprintf("%s, while writing %s/s (part of replication)", syncs, bytesPerSecond(total)))
	}
	if load.GetOwnAccountOnly() {
		summary.Add("accounts", "other accounts require the reader role on all databases")
	}
	if len(load.GetBusiestAccounts()) == 0 {
		return []*command.Grid{summary}
	}

	accounts := command.NewGrid("BUSIEST ACCOUNT", "WORK", "WRITES/S", "BYTES/S", "QUEUE", "REPLICATION", "APPLY")
	for _, a := range load.GetBusiestAccounts() {
		accounts.Add(
			cmp.Or(a.GetAccount(), "(embedding application)"),
			fmt.Sprintf("%.0f%%", 100*float64(a.GetWork())/float64(max(total.GetWork(), 1))),
			fmt.Sprintf("%.1f", float64(a.GetCommands())/seconds),
			bytesPerSecond(a),
			millisText(a.GetQueueUs()), millisText(a.GetReplicationUs()), millisText(a.GetApplyUs()),
		)
	}
	return []*command.Grid{summary, accounts}
}

// syncsText lists the mean sync time of each member that has one.
func syncsText(r *pb.StatusResponse) string {
	var parts []string
	for _, m := range r.GetMembers() {
		if m.LogSyncUs != nil {
			parts = append(parts, m.GetMember().GetNodeId()+" "+millisText(m.GetLogSyncUs()))
		}
	}
	return strings.Join(parts, ", ")
}

func millisText(micros uint64) string { return fmt.Sprintf("%.1f ms", float64(micros)/1000) }
