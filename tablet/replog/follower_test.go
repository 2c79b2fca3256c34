package replog

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stavedb/stave/internal/base/codec"
	"github.com/stavedb/stave/internal/testing/testcluster"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/tablet"
)

const maxLag = 4 * time.Second

// pollOutcome is what happens to a poll.
type pollOutcome uint8

const (
	pollFails pollOutcome = iota
	pollHangs
	pollIsEmpty
	pollIsGarbage
	// These polls return as much as was requested, at once or in the time that a poll has for its transfer.
	pollIsFull
	pollIsFullAndSlow
)

// scriptedLeader is a Store whose polls have given outcomes. It records the polls, and one more.
type scriptedLeader struct {
	Store
	outcomes []pollOutcome
	done     chan struct{}

	polls []request
	// durations is how long each poll took, and pauses is the time from its end to the next one.
	durations, pauses []time.Duration
	lastEnd           time.Time
}

func (l *scriptedLeader) Fetch(ctx context.Context, _ string, data []byte) ([]byte, error) {
	var req request
	if err := codec.Unmarshal(data, &req); err != nil {
		return nil, err
	}

	start := time.Now()
	number := len(l.polls)
	l.polls = append(l.polls, req)
	if number > 0 {
		l.pauses = append(l.pauses, start.Sub(l.lastEnd))
	}
	if number == len(l.outcomes) {
		close(l.done)
		<-ctx.Done()
		return nil, ctx.Err()
	}

	outcome := l.outcomes[number]
	if outcome == pollHangs {
		<-ctx.Done()
	}
	if outcome == pollIsFullAndSlow {
		time.Sleep(maxLag / 4)
	}
	l.lastEnd = time.Now()
	l.durations = append(l.durations, l.lastEnd.Sub(start))

	switch outcome {
	case pollIsEmpty:
		return codec.Marshal(&response{Poll: uint64(number) + 1})
	case pollIsFull, pollIsFullAndSlow:
		row := make([]byte, req.MaxBytes-headerBytes-itemBytes-recordBytes)
		commit := shipment{Instruction: tablet.Instruction{Action: tablet.ActionCommit}, Records: []Record{{Data: row}}}
		return codec.Marshal(&response{Poll: uint64(number) + 1, Shipments: []shipment{commit}})
	case pollIsGarbage:
		return []byte("garbage"), nil
	}
	return nil, errInjected
}

// runFetcher lets a server fetch from a scripted leader until the script has ended.
func runFetcher(t *testing.T, outcomes ...pollOutcome) *scriptedLeader {
	leader := &scriptedLeader{outcomes: outcomes}
	synctest.Test(t, func(t *testing.T) {
		leader.done = make(chan struct{})
		cfg := tablet.Config{ID: 1, Addr: "s:1", Dir: t.TempDir(), MaxLag: maxLag}
		cluster := testcluster.Start(t, testcluster.Options{Size: 1})
		s := testkit.Must(Start(t.Context(), cluster.Client(), Config{Tablet: cfg, Store: leader}))(t)
		defer s.Close()

		f := newFollower(s)
		defer f.close()
		f.fetcherOf(cfg.ID) // any registered server will do
		<-leader.done
	})
	return leader
}

func TestFetcher_BacksOffUntilPollSucceeds(t *testing.T) {
	leader := runFetcher(t, pollFails, pollIsGarbage, pollFails, pollIsEmpty, pollFails)
	want := []time.Duration{firstBackoff, 2 * firstBackoff, 4 * firstBackoff, 0, firstBackoff}
	if !slices.Equal(leader.pauses, want) {
		t.Errorf("pauses = %v, want %v", leader.pauses, want)
	}

	// Only a failure starts a new session.
	for i, poll := range leader.polls[1:] {
		previous := leader.polls[i]
		continues := poll.Session == previous.Session && poll.LastPoll == uint64(i)+1
		if continues != (leader.outcomes[i] == pollIsEmpty) {
			t.Errorf("poll %+v follows %+v", poll, previous)
		}
	}
}

// A narrow link must be able to carry some response in time. An empty one does not prove that it carries more.
func TestFetcher_RequestsLessAndWaitsLongerAfterTimeout(t *testing.T) {
	leader := runFetcher(t, pollFails, pollHangs, pollHangs, pollIsEmpty)
	var sizes []int32
	for _, poll := range leader.polls {
		sizes = append(sizes, poll.MaxBytes)
	}

	const full = DefaultMaxMessageBytes
	if want := []int32{full, full, full / 4, full / 16, full / 16}; !slices.Equal(sizes, want) {
		t.Errorf("sizes = %v, want %v", sizes, want)
	}
	if want := []time.Duration{0, maxLag * 3 / 4, maxLag, 0}; !slices.Equal(leader.durations, want) {
		t.Errorf("durations = %v, want %v", leader.durations, want)
	}
}

// One small response that arrived in time restored the full size, so a narrow link lost most of what it carried.
func TestFetcher_RequestsOnlyWhatTheLinkHasCarried(t *testing.T) {
	leader := runFetcher(t, pollHangs, pollIsFullAndSlow, pollIsFull, pollIsFull, pollIsFull)
	var sizes []int32
	for _, poll := range leader.polls {
		sizes = append(sizes, poll.MaxBytes)
	}

	const full = DefaultMaxMessageBytes
	if want := []int32{full, full / 4, full / 4, full / 2, full, full}; !slices.Equal(sizes, want) {
		t.Errorf("sizes = %v, want %v", sizes, want)
	}
}
