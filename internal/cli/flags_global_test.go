package cli

import (
	"slices"
	"strings"
	"testing"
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

func TestGlobalFlags_ListedCommandsExist(t *testing.T) {
	root := new(app).root()
	for _, name := range slices.Concat(offlineCommands, readCommands) {
		if c, _, err := root.Find(strings.Fields(name)); err != nil || c.CommandPath() != "stave "+name {
			t.Errorf("%q is not a command", name)
		}
	}
}
