package call

import (
	"strings"
	"testing"

	pb "github.com/stavedb/stave/api/stave/v1"
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client/internal/connection"
)

func TestCheckSendable(t *testing.T) {
	huge := &pb.AllocateIDsRequest{Counter: strings.Repeat("c", connection.MaxMessageBytes)}
	wantError(t, "huge message", CheckSendable(huge), catalog.ErrTooLarge)

	err := CheckSendable(&pb.AllocateIDsRequest{Counter: "a\xff"})
	wantError(t, "invalid string", err, catalog.ErrInvalidArgument)
	if want := `counter is "a\xff", want UTF-8`; !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want an error with %s", err, want)
	}
}
