package raftlog

import (
	"errors"
	"runtime"
	"testing"
	"weak"

	"github.com/hashicorp/raft"
)

// The cache must not keep the struct that contains an entry alive, because the cache's size limit
// does not count that memory.
func TestLog_CacheDoesNotRetainFutures(t *testing.T) {
	s := mustOpen(t, Config{Dir: t.TempDir()})
	future := &struct {
		log     raft.Log
		results []byte
	}{log: raft.Log{Index: 1}}
	s.add([]*raft.Log{&future.log})
	retained := weak.Make(future)
	runtime.GC()
	if retained.Value() != nil {
		t.Error("the cache retains the struct that contains the entry")
	}
}

// The store caches as many of the newest entries as the count and size limits allow, and always
// caches the newest entry. A truncation empties the cache.
func TestLog_RecentEntries(t *testing.T) {
	c := Config{Dir: t.TempDir(), cacheEntries: 64}
	s := mustOpen(t, c)
	store := func(from, to uint64, bytes int) {
		t.Helper()
		logs := entries(from, to, 1)
		for _, l := range logs {
			l.Data = make([]byte, bytes)
		}
		s.add(logs) // add to the cache without writing, because some entries are large
	}

	want := func(first, last uint64) {
		t.Helper()
		recent := s.mu.recent
		bytes := 0
		for i, l := range recent {
			bytes += len(l.Data)
			if l.Index != first+uint64(i) {
				t.Fatalf("cache has entry %d at position %d, want entries %d to %d in order", l.Index, i, first, last)
			}
		}

		if uint64(len(recent)) != last+1-first || bytes != s.mu.bytes {
			t.Errorf("cache has %d entries and counts %d bytes, want entries %d to %d and %d bytes", len(recent),
				s.mu.bytes, first, last, bytes)
		}
	}

	store(1, 50, 1)
	want(1, 50)
	store(51, 300, 1) // more than fit in the cache
	want(237, 300)
	store(301, 302, maxCacheBytes/2-20)
	want(261, 302) // the cache also keeps 40 small entries
	store(303, 303, maxEntryBytes)
	want(303, 303)
	store(304, 310, 1)
	want(304, 310)
	if err := s.DeleteRange(1, 303); err != nil { // simulate a compaction
		t.Fatal(err)
	}

	want(304, 310)
	if err := s.DeleteRange(308, 310); err != nil {
		t.Fatal(err)
	}

	want(1, 0)
	store(308, 309, 1)
	want(308, 309)
}

// A deleted entry cannot be read, even while its segment still exists.
func TestStores_DeletedPrefixIsGone(t *testing.T) {
	s, err := Open(Config{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	for i := uint64(1); i <= 100; i++ {
		if err := s.StoreLog(&raft.Log{Index: i, Term: 1, Data: []byte("x")}); err != nil {
			t.Fatal(err)
		}
	}

	if err := s.DeleteRange(1, 60); err != nil {
		t.Fatal(err)
	}

	for i := uint64(1); i <= 100; i++ {
		var l raft.Log
		err := s.GetLog(i, &l)
		unexpected := err != nil && !errors.Is(err, raft.ErrLogNotFound)
		if (err == nil) != (i > 60) || unexpected {
			t.Errorf("GetLog(%d) after deleting entries up to 60 returned an unexpected result: %v", i, err)
		}
	}
}
