package staveflag

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"

	"github.com/stavedb/stave/internal/base/lossy"
)

// NewLogger returns the logger for the values of --log-level and --log-format, or a *UsageError.
func NewLogger(w io.Writer, level, format string) (*slog.Logger, error) {
	var minimum slog.Level
	if err := minimum.UnmarshalText([]byte(level)); err != nil {
		return nil, usageError(fmt.Errorf("invalid --log-level %q: must be debug, info, warn or error", level))
	}

	options := &slog.HandlerOptions{Level: minimum}
	switch format {
	case "text":
		return slog.New(slog.NewTextHandler(w, options)), nil
	case "json":
		return slog.New(slog.NewJSONHandler(w, options)), nil
	}
	return nil, usageError(fmt.Errorf("invalid --log-format %q: must be text or json", format))
}

// openAudit opens the audit log for appending. If path is "-", the log goes to the given writer
// instead. If path is empty, audit logging is disabled.
func openAudit(path string, out io.Writer) (slog.Handler, io.Closer, error) {
	switch path {
	case "":
		return nil, io.NopCloser(nil), nil
	case "-":
		return auditHandler(out), io.NopCloser(nil), nil
	}

	f, err := openForAppend(path)
	if err != nil {
		return nil, nil, fmt.Errorf("--audit-log: %w", err)
	}
	if info, err := f.Stat(); err == nil && info.Mode()&os.ModeNamedPipe != 0 { // for example, /dev/stdout
		pipe := lossy.NewWriter(f, false)
		flushAndClose := func() error {
			pipe.Flush()
			return f.Close()
		}
		return auditHandler(pipe), closerFunc(flushAndClose), nil
	}

	rotated := &rotatedFile{file: f}
	return auditHandler(rotated), rotated, nil
}

func openForAppend(path string) (*os.File, error) {
	return os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
}

// rotatedFile appends to the file that has a path, also after another program has renamed or removed it.
type rotatedFile struct {
	mu   sync.Mutex
	file *os.File
}

// Write implements io.Writer. If it cannot open the new file, it writes to the old one, and still returns an error.
func (r *rotatedFile) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	followErr := r.follow()
	n, err := r.file.Write(p)
	return n, errors.Join(followErr, err)
}

func (r *rotatedFile) follow() error {
	open, err := r.file.Stat()
	if err != nil {
		return err
	}
	if named, err := os.Stat(r.file.Name()); err == nil && os.SameFile(open, named) {
		return nil
	}

	next, err := openForAppend(r.file.Name())
	if err != nil {
		return err
	}
	old := r.file
	r.file = next
	return old.Close()
}

// Close implements io.Closer.
func (r *rotatedFile) Close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.file.Close()
}

type closerFunc func() error

// Close implements io.Closer.
func (f closerFunc) Close() error { return f() }

// auditHandler returns a JSON handler that omits the level and the message, which are the same in
// all audit records.
func auditHandler(w io.Writer) slog.Handler {
	return slog.NewJSONHandler(w, &slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.LevelKey || a.Key == slog.MessageKey {
			return slog.Attr{}
		}
		return a
	}})
}
