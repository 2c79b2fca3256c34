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

		var native, zookeeper []*pb.Session
		for _, session := range list.GetSessions() {
			if session.GetZookeeper() != nil {
				zookeeper = append(zookeeper, session)
			} else {
				native = append(native, session)
			}
		}

		needsZooKeeperGrid := len(zookeeper) > 0 || r.GetZnode() != ""
		if a.json() || !needsZooKeeperGrid {
			return a.show(list, sessionGrid(native))
		}

		if len(native) > 0 {
			if err := a.show(list, sessionGrid(native)); err != nil {
				return err
			}
			if err := a.print("\n"); err != nil {
				return err
			}
		}
		return a.show(list, zooKeeperSessions(zookeeper))
	})

	c.Flags().BoolVar(&r.All, "all", false, "also list the clients that own no keys or znodes")
	c.Flags().StringVar(&r.Znode, "znode", "", "only list the owners of ephemeral znodes at or below this `PATH`")
	return c
}

func sessionGrid(sessions []*pb.Session) *grid {
	g := newGrid("SESSION", "NAME", "OWNER", "TTL", "EXPIRES IN", "KEYS", "HOLDS", "WAITS FOR", "CLAIMED BY")
	for _, session := range sessions {
		var held, awaited, claimants []string
		for _, claim := range session.GetClaims() {
			requested := time.UnixMilli(claim.GetUpdateTimeMs())
			age := max(0, time.Since(requested)).Round(time.Second)
			text := fmt.Sprintf("%s %s (requested %s ago)", claim.GetKind(), claim.GetName(), age)
			if claim.GetHeld() {
				held = append(held, text)
			} else {
				awaited = append(awaited, text)
			}
			if claim.GetValue() != "" && !slices.Contains(claimants, claim.GetValue()) {
				claimants = append(claimants, claim.GetValue())
			}
		}

		ttl := millis(session.GetTtlMs())
		remaining := millis(session.GetRemainingMs()).Round(time.Second)
		g.add(session.GetSessionId(), session.GetName(), session.GetOwner(), ttl, remaining, len(session.GetKeys()),
			join(held), join(awaited), strings.Join(claimants, "; "))
	}
	return g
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
			millis(v.GetRemainingMs()).Round(time.Second), z.GetWatches(), paths)
	}
	return g
}
