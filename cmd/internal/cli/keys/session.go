package keys

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
	"github.com/stavedb/stave/internal/protocol/wire"
)

// SessionCommand returns 'stave session'.
func SessionCommand(inv *command.Invocation) *cobra.Command {
	return command.Group("session", "Inspect sessions and the locks that they hold", sessionList(inv))
}

// explainSessionDenial replaces the denial of a new session with that of the key for which it was opened. Only the
// latter names the permission to grant.
func explainSessionDenial(ctx context.Context, conn *command.Connection, key string, err error) error {
	if !errors.Is(err, catalog.ErrAuthorization) {
		return err
	}

	_, denial := conn.KV.Put(ctx, &pb.PutRequest{Client: wire.DryRunRef(), Key: key})
	if errors.Is(denial, catalog.ErrAuthorization) {
		return denial
	}
	return err
}

func sessionList(inv *command.Invocation) *cobra.Command {
	var r pb.ListSessionsRequest
	c := inv.Job(&cobra.Command{
		Use: "list", Short: "List sessions and the locks that they hold or wait for",
		Annotations: command.ReadsCluster(),
		Long: `List the sessions that own keys, with the locks and elections that each one holds or waits
for. CLAIMED BY shows the host and process that requested a lock, or the value of an election
candidate. Use -o json to see all keys of a session.

Operators also see the ZooKeeper sessions that own ephemeral znodes, in the order of their
oldest one. With --znode, the first row is therefore the holder of that lock or election.`,
		Example: `  stave session list --all
  stave session list --znode /locks/compaction`,
	}, func(ctx context.Context, conn *command.Connection, _ []string) error {
		r.Consistency = inv.ReadConsistency()
		return showSessions(inv, command.Pages(ctx, inv, conn.KV.ListSessions, &r), r.GetZnode() != "")
	})

	c.Flags().BoolVar(&r.All, "all", false, "also list the clients that own no keys or znodes")
	c.Flags().StringVar(&r.Znode, "znode", "", "only list the owners of ephemeral znodes at or below this `PATH`")
	return c
}

// showSessions prints native sessions while they arrive. ZooKeeper sessions follow in a table of their own, which is
// sorted and must therefore be held. A table without rows is printed only if it is the one that was requested.
func showSessions(
	inv *command.Invocation, pages iter.Seq2[*pb.ListSessionsResponse, error], wantsZooKeeper bool,
) error {
	native := command.NewGrid()
	addTitles := func() {
		native.Add("SESSION", "NAME", "OWNER", "TTL", "EXPIRES IN", "KEYS", "HOLDS", "WAITS FOR", "CLAIMED BY")
	}

	hasNative := false
	var zookeeper []*pb.Session
	err := command.ShowList(inv, pages, native, func(page *pb.ListSessionsResponse) {
		for _, session := range page.GetSessions() {
			if session.GetZookeeper() != nil {
				zookeeper = append(zookeeper, session)
				continue
			}
			if !hasNative {
				addTitles()
				hasNative = true
			}
			addSession(native, session)
		}

		isEmpty := page.GetNext() == "" && !hasNative && len(zookeeper) == 0
		if isEmpty && !wantsZooKeeper {
			addTitles()
		}
	})

	needsZooKeeperGrid := !inv.WantsJSON() && (len(zookeeper) > 0 || wantsZooKeeper)
	if err != nil || !needsZooKeeperGrid {
		return err
	}
	if hasNative {
		if err := inv.Print("\n"); err != nil {
			return err
		}
	}
	return zooKeeperSessionGrid(zookeeper).Write(inv.Stdout)
}

func addSession(g *command.Grid, session *pb.Session) {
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

	ttl := command.Millis(session.GetTtlMs())
	remaining := command.Millis(session.GetRemainingMs()).Round(time.Second)
	g.Add(session.GetSessionId(), session.GetName(), session.GetOwner(), ttl, remaining, len(session.GetKeys()),
		command.ListText(held), command.ListText(awaited), strings.Join(claimants, "; "))
}

func zooKeeperSessionGrid(sessions []*pb.Session) *command.Grid {
	const shownPaths = 3
	slices.SortStableFunc(sessions, func(a, b *pb.Session) int { // sessions without znodes come last
		return cmp.Compare(uint64(a.GetZookeeper().GetOldestCzxid()-1), uint64(b.GetZookeeper().GetOldestCzxid()-1))
	})

	g := command.NewGrid("ZOOKEEPER SESSION", "ADDRESS", "NODE", "IDENTITIES", "EXPIRES IN", "WATCHES", "EPHEMERALS")
	for _, v := range sessions {
		z := v.GetZookeeper()
		paths := command.ListText(z.GetEphemerals()[:min(len(z.GetEphemerals()), shownPaths)])
		if n := z.GetEphemeralCount(); n > shownPaths {
			paths += fmt.Sprintf(" and %d more", n-shownPaths)
		}
		g.Add(fmt.Sprintf("%#x", v.GetSessionId()), z.GetAddress(), cmp.Or(z.GetNode(), "(disconnected)"), z.GetIdentities(),
			command.Millis(v.GetRemainingMs()).Round(time.Second), z.GetWatches(), paths)
	}
	return g
}
