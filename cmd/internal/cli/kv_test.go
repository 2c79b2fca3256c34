package cli

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
)

func TestKVPut_ValueFromStdinTooLarge(t *testing.T) {
	r := runner{in: strings.Repeat("x", 4*catalog.MaxValueBytes)}
	r.fails(t, exitFailure, []string{"TOO_LARGE", "value on standard input", "524288"}, "kv", "put", "k", "-")
}
