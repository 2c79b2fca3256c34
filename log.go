package stave

import (
	"bytes"
	"sync"
)

// recentBytes is the minimum amount of log output that is kept in memory. At most twice this amount
// is kept.
const recentBytes = 256 << 10

// recentLog keeps the last lines of a log.
type recentLog struct {
	mu   sync.Mutex
	text []byte
}

// Write implements io.Writer. Each call must contain complete lines.
func (r *recentLog) Write(lines []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.text = append(r.text, lines...)
	if len(r.text) > 2*recentBytes {
		last := r.text[len(r.text)-recentBytes:]
		last = last[bytes.IndexByte(last, '\n')+1:]
		r.text = append(r.text[:0], last...)
	}
	return len(lines), nil
}

// String returns the lines, oldest first.
func (r *recentLog) String() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return string(r.text)
}
