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
	"github.com/stavedb/stave/internal/base/platform"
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
func (s *store) keepTrimming(ctx context.Context, server *tablet.Server) {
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
		buckets := slices.Collect(maps.Keys(s.journals))
		s.mu.Unlock()
		for _, b := range buckets {
			_ = server.Trim(ctx, b, math.MaxInt64) // the replica may be offline
		}
	}
}

// state returns the trimmed records of a bucket, starting at offset 0. The caller must not modify them.
func (s *store) state(b routing.TableBucket) []replog.Record {
	s.mu.Lock()
	j := s.journals[b]
	s.mu.Unlock()
	if j == nil {
		return nil
	}

	j.mu.Lock()
	defer j.mu.Unlock()
	return j.records[:j.start]
}

// serveState serves the request of journal.copyState.
func (s *store) serveState(request []byte) ([]byte, error) {
	var b routing.TableBucket
	if err := json.Unmarshal(request, &b); err != nil {
		return nil, err
	}
	if err := s.faults.accessDisk(); err != nil {
		return nil, err
	}
	return json.Marshal(s.state(b))
}

func (j *journal) Start() catalog.LogOffset { return catalog.LogOffset(j.start) }

func (j *journal) Trim(start catalog.LogOffset) error {
	j.store.faults.reportEffect(Trimming)
	return j.write(fmt.Sprintf("trim %d\n", start))
}

func (j *journal) Reset(ctx context.Context, addr string, start catalog.LogOffset) error {
	state, err := j.copyState(ctx, addr)
	if err != nil {
		return err
	}
	if len(state) < int(start) {
		return fmt.Errorf("the state of %s ends at offset %d, want at least %d", addr, len(state), start)
	}
	if err := j.store.faults.accessDisk(); err != nil {
		return err
	}

	path := j.file.Name()
	lines := formatAppends(state[:start]) + fmt.Sprintf("trim %d\n", start) + syncLine
	if err := os.WriteFile(path+".new", []byte(lines), 0o644); err != nil {
		return err
	}
	if err := os.Rename(path+".new", path); err != nil {
		return err
	}
	if err := j.file.Close(); err != nil {
		return err
	}
	return j.open(path)
}

func (j *journal) copyState(ctx context.Context, addr string) (state []replog.Record, err error) {
	request, err := json.Marshal(j.bucket)
	if err != nil {
		return nil, err
	}

	call, cancel := context.WithTimeout(ctx, TTL)
	defer cancel()
	response, err := j.store.peers.post(call, addr+"/state", "", request)
	if err != nil {
		return nil, err
	}

	duration := maxLatency
	if j.store.faults.isActive(SlowCopy) {
		j.store.faults.reportEffect(SlowCopy)
		duration = slowCopyTime
	}
	if err := platform.Sleep(ctx, duration); err != nil {
		return nil, err
	}

	err = json.Unmarshal(response, &state)
	return state, err
}
