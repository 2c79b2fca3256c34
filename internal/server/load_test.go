package server_test

import (
	"slices"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/internal/testing/testserver"
)

func TestStatus_NamesOtherAccountsOnlyToReadersOfAll(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := testserver.Start(t, testserver.Options{TLS: true})
		n := s.Nodes[0]
		ann := s.At(n, "ann")
		s.OK(ann.CreateDatabase("shop"), ann.CreateDatabase("secret"),
			ann.Grant("bob admin shop"), ann.Grant("eve admin secret"), ann.Grant("mon reader *"),
			s.At(n, "bob").CreateTable("shop.orders"), s.At(n, "eve").CreateTable("secret.orders"))

		everyone := []string{"Stave", "ann", "bob", "eve"}
		for name, want := range map[string][]string{"ann": everyone, "mon": everyone, "bob": {"bob"}, "nobody": nil} {
			status := testkit.Must(s.At(n, name).Cluster.Status(s.Ctx(), &pb.StatusRequest{QueryMembers: true}))(t)
			var got []string
			for _, a := range status.GetWrites().GetBusiestAccounts() {
				got = append(got, a.GetAccount())
			}

			slices.Sort(got)
			if !slices.Equal(got, want) {
				t.Errorf("%s sees the accounts %q, want %q", name, got, want)
			}
			if got := status.GetWrites().GetOwnAccountOnly(); got != (len(want) < len(everyone)) {
				t.Errorf("%s: own_account_only = %t", name, got)
			}
		}
	})
}
