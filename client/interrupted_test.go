package client

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stavedb/stave/api"
	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testwire"
)

// A write that has no client sequence number also fails with OUTCOME_UNKNOWN if its response is
// lost.
func TestClient_LostResponseIsUnknown(t *testing.T) {
	for name, write := range map[string]func(context.Context, *Client) error{
		"route": func(ctx context.Context, c *Client) error {
			_, err := pb.NewCatalogClient(c).Route(ctx, &pb.RouteRequest{CreatePartitions: true})
			return err
		},
		"unregister": func(ctx context.Context, c *Client) error {
			_, err := pb.NewClusterClient(c).UnregisterClient(ctx, &pb.UnregisterClientRequest{ClientId: 1})
			return err
		},
		"commands": func(ctx context.Context, c *Client) error {
			s, err := pb.NewClusterClient(c).Commands(ctx)
			if err != nil {
				return err
			}
			sendErr := s.Send(&pb.CommandsRequest{
				Commands: []*pb.SequencedCommand{{Command: testwire.Command(&pb.PutRequest{Key: "k"})}},
			})
			_, err = s.Recv()
			return errors.Join(sendErr, err)
		},
		"restore": func(ctx context.Context, c *Client) error {
			s, err := pb.NewClusterClient(c).SnapshotRestore(ctx)
			if err != nil {
				return err
			}
			sendErr := s.Send(&pb.SnapshotRestoreRequest{Last: true})
			_, err = s.CloseAndRecv()
			return errors.Join(sendErr, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				f := withKey(newFake(t, 1))
				c := f.client()
				if _, _, err := c.KeyValue(t.Context(), "k"); err != nil {
					t.Fatal(err)
				}
				f.net.Cut("n1", "client")
				defer f.net.HealAll()
				ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
				defer cancel()
				if err := write(ctx, c); api.CodeOf(err) != catalog.ErrOutcomeUnknown || errors.Is(err, catalog.ErrRequestTimeOut) {
					t.Errorf("error = %v, want OUTCOME_UNKNOWN and no other code", err)
				}
			})
		})
	}
}
