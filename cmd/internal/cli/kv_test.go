package cli

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/cmd/internal/cli/command"
)

func TestKVPut_ValueFromStdinTooLarge(t *testing.T) {
	r := runner{in: strings.Repeat("x", 4*catalog.MaxValueBytes)}
	r.fails(t, command.ExitFailure, []string{"TOO_LARGE", "value on standard input", "524288"}, "kv", "put", "k", "-")
}
