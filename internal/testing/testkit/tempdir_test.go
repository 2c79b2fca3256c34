package testkit

import (
	"flag"
	"os"
	"path/filepath"
	"testing"
)

func TestTempDirInMemory(t *testing.T) {
	preferred := ""
	if usableAsTempDir(memoryDir) {
		preferred = memoryDir
	}

	for _, tt := range []struct{ name, tmpdir, bench, want string }{
		{name: "default", want: preferred},
		{name: "TMPDIR is set", tmpdir: "/disk", want: "/disk"},
		{name: "benchmarks", bench: "."},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Setenv("TMPDIR", tt.tmpdir)
			bench := flag.Lookup("test.bench").Value
			defer bench.Set(bench.String())
			if err := bench.Set(tt.bench); err != nil {
				t.Fatal(err)
			}
			TempDirInMemory()
			if got := os.Getenv("TMPDIR"); got != tt.want {
				t.Errorf("TMPDIR = %q, want %q", got, tt.want)
			}
		})
	}
}

func TestUsable_MissingDirectory(t *testing.T) {
	if dir := filepath.Join(t.TempDir(), "missing"); usableAsTempDir(dir) {
		t.Errorf("usableAsTempDir(%s) = true, want false", dir)
	}
}
