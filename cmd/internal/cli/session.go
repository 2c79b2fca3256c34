package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
)

func (a *app) sessionCommand() *cobra.Command {
	return commandGroup("session", "Inspect sessions and the locks that they hold", a.sessionList())
}

func (a *app) sessionList() *cobra.Command {
	var r pb.ListSessionsRequest
	c := a.subcommand(&cobra.Command{
		Use: "list", Short: "List sessions and the locks that they hold or wait for",
		Annotations: readsCluster(),
		Long: `List the sessions that own keys, with the locks and elections that each one holds or waits
for. CLAIMED BY shows the host and process that requested a lock, or the value of an election
candidate. Use -o json to see all keys of a session.

Operators also see the ZooKeeper sessions that own ephemeral znodes, in the order of their
oldest one. With --znode, the first row is therefore the holder of that lock or election.`,
		Example: `  stave session list --all
  stave session list --znode /locks/compaction`,
	}, func(ctx context.Context, s *connection, _ []string) error {
		r.Consistency = a.readConsistency()
		list, err := collect[pb.ListSessionsResponse](ctx, s, pb.KV_ListSessions_FullMethodName, &r)
		if err != nil {
			return err
		}

		g := newGrid("SESSION", "NAME", "OWNER", "TTL", "EXPIRES IN", "KEYS", "HOLDS", "WAITS FOR", "CLAIMED BY")
		var zookeeper []*pb.Session
		for _, v := range list.GetSessions() {
			if v.GetZookeeper() != nil {
				zookeeper = append(zookeeper, v)
				continue
			}

			claims := map[bool][]string{}
			var claimants []string
			for _, c := range v.GetClaims() {
				age := max(0, time.Since(time.UnixMilli(c.GetUpdateTimeMs()))).Round(time.Second)
				claims[c.GetHeld()] = append(claims[c.GetHeld()],
					fmt.Sprintf("%s %s (requested %s ago)", c.GetKind(), c.GetName(), age))
				if c.GetValue() != "" && !slices.Contains(claimants, c.GetValue()) {
					claimants = append(claimants, c.GetValue())
				}
			}

			g.add(v.GetSessionId(), v.GetName(), v.GetOwner(), time.Duration(v.GetTtlMs())*time.Millisecond,
				(time.Duration(v.GetRemainingMs()) * time.Millisecond).Round(time.Second), len(v.GetKeys()),
				join(claims[true]), join(claims[false]), strings.Join(claimants, "; "))
		}

		switch {
		case a.json() || len(zookeeper) == 0 && r.GetZnode() == "":
			return a.show(list, g)
		case len(zookeeper) < len(list.GetSessions()):
			if err := cmp.Or(a.show(list, g), a.print("\n")); err != nil {
				return err
			}
		}
		return a.show(list, zooKeeperSessions(zookeeper))
	})

	c.Flags().BoolVar(&r.All, "all", false, "also list the clients that own no keys or znodes")
	c.Flags().StringVar(&r.Znode, "znode", "", "only list the owners of ephemeral znodes at or below this `PATH`")
	return c
}

func zooKeeperSessions(sessions []*pb.Session) *grid {
	const shownPaths = 3
	slices.SortStableFunc(sessions, func(a, b *pb.Session) int { // sessions without znodes come last
		return cmp.Compare(uint64(a.GetZookeeper().GetOldestCzxid()-1), uint64(b.GetZookeeper().GetOldestCzxid()-1))
	})

	g := newGrid("ZOOKEEPER SESSION", "ADDRESS", "NODE", "IDENTITIES", "EXPIRES IN", "WATCHES", "EPHEMERALS")
	for _, v := range sessions {
		z := v.GetZookeeper()
		paths := join(z.GetEphemerals()[:min(len(z.GetEphemerals()), shownPaths)])
		if n := z.GetEphemeralCount(); n > shownPaths {
			paths += fmt.Sprintf(" and %d more", n-shownPaths)
		}
		g.add(fmt.Sprintf("%#x", v.GetSessionId()), z.GetAddress(), cmp.Or(z.GetNode(), "(disconnected)"), z.GetIdentities(),
			(time.Duration(v.GetRemainingMs()) * time.Millisecond).Round(time.Second), z.GetWatches(), paths)
	}
	return g
}
