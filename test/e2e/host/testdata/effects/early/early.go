// Package early configures logging during its initialization, which precedes that of Stave's dependencies.
package early

import (
	"bytes"
	"log/slog"
	"os"
)

var (
	// Log receives the records of the default logger.
	Log bytes.Buffer
	// Environment is the environment before Stave's initialization.
	Environment = os.Environ()
)

func init() {
	slog.SetDefault(slog.New(slog.NewTextHandler(&Log, nil)))
}
