package report

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
)

// Machine describes the machine that a benchmark ran on.
type Machine struct {
	CPU        string `json:"cpu"`
	Cores      int    `json:"cores"`
	Memory     string `json:"memory"`
	Kernel     string `json:"kernel"`
	FileSystem string `json:"file_system"`
	Go         string `json:"go"`
	Java       string `json:"java,omitempty"`
}

// Describe inspects this machine and the file system of dir. Fields that cannot be determined are
// "unknown".
func Describe(dir string) Machine {
	m := Machine{
		Cores: runtime.NumCPU(), Go: runtime.Version(), CPU: "unknown", Memory: "unknown", Kernel: "unknown",
		FileSystem: "unknown",
	}
	if v, ok := field("/proc/cpuinfo", "model name"); ok {
		m.CPU = v
	}
	if v, ok := field("/proc/meminfo", "MemTotal"); ok {
		var kb int
		if _, err := fmt.Sscanf(v, "%d kB", &kb); err == nil {
			m.Memory = fmt.Sprintf("%.0f GiB", float64(kb)/(1<<20))
		}
	}

	if b, err := os.ReadFile("/proc/sys/kernel/osrelease"); err == nil {
		m.Kernel = "Linux " + strings.TrimSpace(string(b))
	}
	if v, ok := fileSystem(dir); ok {
		m.FileSystem = v
	}
	return m
}

// Commit identifies the commit that is checked out in the working directory. It has the suffix
// "-dirty" if a tracked file is modified, and is "unknown" outside a repository.
func Commit(ctx context.Context) string {
	out, err := exec.CommandContext(ctx, "git", "describe", "--always", "--dirty").Output()
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(out))
}

// field returns the value of the first "name : value" line in a /proc file.
func field(path, name string) (string, bool) {
	f, err := os.Open(path)
	if err != nil {
		return "", false
	}
	defer f.Close() //nolint:errcheck // read-only
	for s := bufio.NewScanner(f); s.Scan(); {
		if k, v, ok := strings.Cut(s.Text(), ":"); ok && strings.TrimSpace(k) == name {
			return strings.TrimSpace(v), true
		}
	}
	return "", false
}

// fileSystem returns the type of the file system that contains dir.
func fileSystem(dir string) (string, bool) {
	abs, err := filepath.Abs(dir)
	if err != nil {
		return "", false
	}

	b, err := os.ReadFile("/proc/mounts")
	if err != nil {
		return "", false
	}

	best := ""
	kind := ""
	for line := range strings.Lines(string(b)) {
		f := strings.Fields(line)
		if len(f) < 4 {
			continue
		}
		at := strings.TrimSuffix(f[1], "/") + "/"
		if strings.HasPrefix(abs+"/", at) && len(at) >= len(best) {
			best = at
			kind = f[2]
		}
	}
	return kind, best != ""
}

// Lines returns the description as table rows, including a header.
func (m Machine) Lines() [][]string {
	out := [][]string{
		{"", "machine"},
		{"CPU", m.CPU},
		{"cores", fmt.Sprint(m.Cores)},
		{"memory", m.Memory},
		{"kernel", m.Kernel},
		{"data file system", m.FileSystem},
		{"Go", m.Go},
	}
	if m.Java != "" {
		out = append(out, []string{"Java", m.Java})
	}
	return out
}
