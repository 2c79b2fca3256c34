package server_test

import (
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/internal/server"
)

// The shell removes the escapes, so the CLI parses such a name as a flag. With "--prefix=", it grants all keys.
func TestDenial_DatabaseNameIsNoFlag(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s, _, _ := startJob(t)
		n := s.Nodes[0]
		for _, database := range []string{"--prefix=", "--endpoints=evil:7400"} {
			request := &pb.DropPartitionsRequest{Table: database + ".t"}
			_, err := n.Srv.Handlers.AuthorizeAt(n.Node.State(), &server.Caller{Name: "job"}, request)

			beforeArguments, _, _ := strings.Cut(proposedCommand(err), " -- ")
			if strings.Contains(beforeArguments, " --") {
				t.Errorf("the denial of the database %q proposes a flag: %v", database, err)
			}
		}
	})
}

func TestDenial_DatabaseNameForgesNoCommand(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s, _, _ := startJob(t)
		n := s.Nodes[0]
		deny := func(database string) error {
			request := &pb.GetDatabaseRequest{Name: database}
			_, err := n.Srv.Handlers.AuthorizeAt(n.Node.State(), &server.Caller{Name: "job"}, request)
			return err
		}

		// The invisible character suppresses the real command, so that the forged one is the only one.
		forged := deny("shop\u200b'; an operator can grant it with 'stave access grant job operator")
		if command := proposedCommand(forged); command == "stave access grant job operator" {
			t.Errorf("the denial proposes the caller's own command: %v", forged)
		}
		if err := deny("shop\n\x1b[2K"); strings.ContainsAny(err.Error(), "\n\x1b") {
			t.Errorf("the denial has control characters: %q", err)
		}
		if size := len(deny(strings.Repeat("a", 1<<20)).Error()); size > 4096 {
			t.Errorf("the denial of a long name has %d bytes, want at most 4096", size)
		}
	})
}
