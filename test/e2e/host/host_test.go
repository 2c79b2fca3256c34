// Package host tests Stave as a dependency of another module.
package host

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// An application that also uses memberlist builds and runs with the replace directive from the
// embedding guide.
func TestMemberlist(t *testing.T) {
	root, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}

	read := func(name string) []byte {
		data, err := os.ReadFile(filepath.Join(root, name))
		if err != nil {
			t.Fatal(err)
		}
		return data
	}

	directive := regexp.MustCompile(`(?m)^replace .*$`).Find(read("docs/guides/embedding.md"))
	if directive == nil {
		t.Fatal("the embedding guide has no replace directive")
	}

	dir := t.TempDir()
	for name, data := range map[string][]byte{
		"main.go": read("test/e2e/host/testdata/main.go"),
		"go.sum":  read("go.sum"),
		"go.mod": fmt.Appendf(nil, `module example.com/host
go 1.26.0
require github.com/hashicorp/memberlist v0.7.0
require github.com/stavedb/stave v0.0.0
replace github.com/stavedb/stave => %q
%s
`, root, directive),
	} {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	run := func(name string, args ...string) string {
		cmd := exec.CommandContext(t.Context(), name, args...)
		cmd.Dir = dir
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", cmd, err, out)
		}
		return string(out)
	}

	run("go", "build", "-mod=mod", "-o", "host", ".")
	if modules := run("go", "version", "-m", "host"); !strings.Contains(modules, "memberlist\tv0.7.0") {
		t.Errorf("the binary does not link memberlist v0.7.0:\n%s", modules)
	}
	if out := run(filepath.Join(dir, "host")); strings.Contains(out, "untested") {
		t.Errorf("the node warned about its libraries:\n%s", out)
	}
}
