package packages

import (
	"crypto/sha256"
	"debug/buildinfo"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const (
	repository = "../../.."
	dist       = repository + "/dist"
)

// A second build has the same checksums, in another directory and with another umask and time zone.
func TestDist_Reproducible(t *testing.T) {
	clone := filepath.Join(t.TempDir(), "another directory")
	run(t, "git", "clone", "--quiet", "--shared", repository, clone)
	args := []string{"-ec", `umask 077; TZ=Asia/Kolkata exec "$@"`, "sh", clone + "/tools/dist.sh"}
	for _, binary := range glob(t, dist+"/stave-chaos-*") {
		args = append(args, strings.Replace(strings.TrimPrefix(filepath.Base(binary), "stave-chaos-"), "-", "/", 1))
	}
	run(t, "sh", args...)
	if first, second := read(t, dist+"/SHA256SUMS"), read(t, clone+"/dist/SHA256SUMS"); first != second {
		t.Errorf("first build:\n%s\nsecond build:\n%s", first, second)
	}
}

// Every binary has the commit's version, and the SBOM lists it with its checksum and modules.
func TestDist_Binaries(t *testing.T) {
	version := strings.TrimSpace(run(t, repository+"/tools/version.sh"))
	var sbom struct {
		Components []struct {
			Name, Version string
			Hashes        []struct{ Content string }
		}
	}

	if err := json.Unmarshal([]byte(read(t, single(t, dist+"/*.cdx.json"))), &sbom); err != nil {
		t.Fatal(err)
	}

	listed := map[string]bool{}
	for _, c := range sbom.Components {
		listed[c.Name+"@"+c.Version] = true
		for _, h := range c.Hashes {
			listed[c.Name+"@"+h.Content] = true
		}
	}

	licenses := read(t, dist+"/LICENSES")
	for _, binary := range glob(t, dist+"/stave-*64") {
		info, err := buildinfo.ReadFile(binary)
		if err != nil {
			t.Fatal(err)
		}
		if info.Main.Version != version {
			t.Errorf("%s has version %s, want %s", binary, info.Main.Version, version)
		}
		if sum := fmt.Sprintf("%s@%x", filepath.Base(binary), sha256.Sum256([]byte(read(t, binary)))); !listed[sum] {
			t.Errorf("the SBOM lacks %s", sum)
		}

		for _, m := range info.Deps {
			if module := m.Path + "@" + m.Version; !listed[module] || !strings.Contains(licenses, module) {
				t.Errorf("%s links %s, which the SBOM or LICENSES lacks", binary, module)
			}
		}
	}
}

// Helm accepts the chart archive, and the chart uses the image of the same release.
func TestDist_Chart(t *testing.T) {
	if _, err := exec.LookPath("helm"); err != nil {
		t.Skip(err)
	}
	image := "ghcr.io/stavedb/stave:" + strings.Trim(read(t, repository+"/VERSION"), "v\n")
	if out := run(t, "helm", "template", "stave", single(t, dist+"/*.tgz")); !strings.Contains(out, image) {
		t.Errorf("the chart does not use %s:\n%s", image, out)
	}
}

func TestVersion(t *testing.T) {
	const setup = `mkdir -p tools deploy/helm/stave
		cp "$0" tools
		chart=deploy/helm/stave/Chart.yaml
		echo v1.2.3 >VERSION
		printf 'version: 1.2.3\nappVersion: "1.2.3"\n' >$chart
		echo '  image: ghcr.io/stavedb/stave:1.2.3' >deploy/compose.yaml
		export GIT_CONFIG_GLOBAL=/dev/null GIT_COMMITTER_DATE=2026-01-02T03:04:05+01:00
		commit() { git -c user.name=a -c user.email=a@example.com commit -q --allow-empty -m a; }
		git init -q -b main
		commit
	`
	script, err := filepath.Abs(repository + "/tools/version.sh")
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		change, want string
		valid        bool
	}{
		{"git tag v1.2.3", "v1.2.3\n", true},
		{"git tag v1.2.2; commit", "v1.2.3-dev.20260102020405.g", true},
		{"git tag v1.2.4", "tagged v1.2.4", false},
		{"git tag v1.2.3; git tag v1.2.4", "tagged v1.2.3 and v1.2.4", false},
		{"git tag v1.2.3; commit", "an earlier commit", false},
		{"sed -i /^version/s/3/4/ $chart", "Chart.yaml has '1.2.4'", false},
		{"sed -i /^appVersion/s/3/4/ $chart", "Chart.yaml has '1.2.4'", false},
		{"sed -i s/3/4/ deploy/compose.yaml", "compose.yaml has", false},
		{"echo 1.2.3 >VERSION", "vMAJOR.MINOR.PATCH", false},
	} {
		sh := exec.Command("sh", "-ec", setup+c.change+"; tools/version.sh", script)
		sh.Dir = t.TempDir()
		if out, err := sh.CombinedOutput(); (err == nil) != c.valid || !strings.Contains(string(out), c.want) {
			t.Errorf("after %q: got %q, %v; want %q, valid = %t", c.change, out, err, c.want, c.valid)
		}
	}
}

// glob returns the artifacts that match a pattern. There must be at least one.
func glob(t *testing.T, pattern string) []string {
	t.Helper()
	paths, err := filepath.Glob(pattern)
	if len(paths) == 0 {
		t.Fatalf("no file matches %s (error: %v); run 'make dist'", pattern, err)
	}
	return paths
}

func single(t *testing.T, pattern string) string {
	t.Helper()
	paths := glob(t, pattern)
	if len(paths) > 1 {
		t.Fatalf("found %q, want exactly one file", paths)
	}
	return paths[0]
}

func read(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}
