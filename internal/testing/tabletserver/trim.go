package tabletserver

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// The state that a replica derives from its trimmed records is the list of those records. Clients can therefore
// still read every row, but a follower can only get the trimmed ones by copying the state.

const (
	trimInterval = TTL / 4
	slowCopyTime = 3 * trimInterval
)

// keepTrimming implements the Trimming fault, until the server stops.
func (s *Store) keepTrimming(ctx context.Context, server *tablet.Server) {
	for {
		select {
		case <-time.After(trimInterval):
		case <-server.Done():
			return
		}
		if !s.faults.isActive(Trimming) {
			continue
		}

		s.mu.Lock()
		buckets := slices.Collect(maps.Keys(s.logs))
		s.mu.Unlock()
		for _, b := range buckets {
			_ = server.Trim(ctx, b, catalog.AtOffset(math.MaxInt64)) // the replica may be offline
		}
	}
}

// State returns the trimmed records of a bucket, starting at offset 0. The caller must not modify them.
func (s *Store) State(b routing.TableBucket) []replog.Record {
	l := s.findOpen(b)
	if l == nil {
		return nil
	}

	c := l.current()
	return c.Records[:c.Start]
}

// serveState serves the request of Log.copyState.
func (s *Store) serveState(ctx context.Context, request []byte) ([]byte, error) {
	var b routing.TableBucket
	if err := json.Unmarshal(request, &b); err != nil {
		return nil, err
	}
	if err := s.before(ctx, OpServeState, b); err != nil {
		return nil, err
	}
	return json.Marshal(s.State(b))
}

// Start implements tablet.Trimmer.
func (l *Log) Start() catalog.LogOffset { return l.current().Start }

// Trim implements tablet.Trimmer.
func (l *Log) Trim(start catalog.LogOffset) error {
	return l.perform(OpTrim, fmt.Sprintf("trim %d\n", start))
}

// Reset implements tablet.Trimmer.
func (l *Log) Reset(ctx context.Context, addr string, start catalog.LogOffset) error {
	state, err := l.copyState(ctx, addr)
	if err != nil {
		return err
	}
	if len(state) < int(start) {
		return fmt.Errorf("the state of %s ends at offset %d, want at least %d", addr, len(state), start)
	}
	if err := l.store.before(ctx, OpReset, l.bucket); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}

	path := l.file.Name()
	lines := formatAppends(state[:start]) + fmt.Sprintf("trim %d\nresets %d\n", start, l.current().Resets+1) + syncLine
	if err := os.WriteFile(path+".new", []byte(lines), 0o644); err != nil {
		return err
	}
	if err := os.Rename(path+".new", path); err != nil {
		return err
	}
	if err := l.file.Close(); err != nil {
		return err
	}
	return l.open()
}

func (l *Log) copyState(ctx context.Context, addr string) (state []replog.Record, err error) {
	request, err := json.Marshal(l.bucket)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, TTL)
	defer cancel()
	response, err := l.store.Transport(ctx, addr, StatePath, request)
	if err != nil {
		return nil, err
	}

	err = json.Unmarshal(response, &state)
	return state, err
}
