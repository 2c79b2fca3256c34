package cli

import (
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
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
		runner{}.fails(t, exitUsage, []string{name + " does not apply"}, append(strings.Fields(line), flag)...)
	}
}

func TestParseIncarnation(t *testing.T) {
	for _, i := range []catalog.Incarnation{{}, {Number: 1_764_500_000_000, Random: 1<<64 - 1}, {Number: 1}, {Random: 1}} {
		if got, err := parseIncarnation(incarnation(i).String()); err != nil || got != i {
			t.Errorf("parseIncarnation() = %v, %v, want %v", got, err, i)
		}
	}
	for _, s := range []string{
		"1", "1-", "-1", "1-2", "01-0000000000000002", "1-000000000000000A", "1-0000000000000002 ",
	} {
		if got, err := parseIncarnation(s); err == nil {
			t.Errorf("parseIncarnation(%q) = %v, want an error", s, got)
		}
	}
}
