package cli

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/cmd/internal/cli/command"
)

func TestGlobalFlags_RejectedIfUnused(t *testing.T) {
	t.Parallel()
	for line, flag := range map[string]string{
		"cert ca --dir " + t.TempDir():      "--certs-dir=x",
		"version":                           "--timeout=1s",
		"dev --nodes 0":                     "--tls-ca=x",
		"server":                            "--endpoints=h:1",
		"snapshot verify absent":            "--token-file=x",
		"snapshot save x --data-dir absent": "--consistency=stale",
		"kv put k v":                        "--max-age=1s",
	} {
		name, _, _ := strings.Cut(flag, "=")
		runner{}.fails(t, command.ExitUsage, []string{name + " does not apply"}, append(strings.Fields(line), flag)...)
	}
}
