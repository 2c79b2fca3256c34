package staveflag

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestAuditLog_FollowsRotation(t *testing.T) {
	for name, rotate := range map[string]func(path string) error{
		"rename":   func(path string) error { return os.Rename(path, path+".1") },
		"remove":   os.Remove,
		"truncate": func(path string) error { return os.Truncate(path, 0) },
		"rename and create": func(path string) error {
			testkit.NoError(t, os.Rename(path, path+".1"))
			return os.WriteFile(path, nil, 0o600)
		},
	} {
		path := filepath.Join(t.TempDir(), "audit.log")
		handler, closer, err := openAudit(path, nil)
		testkit.NoError(t, err)

		slog.New(handler).Info("call", "method", "before")
		testkit.NoError(t, rotate(path))
		slog.New(handler).Info("call", "method", "after")
		testkit.NoError(t, closer.Close())

		text := string(testkit.Must(os.ReadFile(path))(t))
		if strings.Contains(text, "before") || !strings.Contains(text, "after") {
			t.Errorf("%s: the file has %q, want only the later record", name, text)
		}
	}
}
