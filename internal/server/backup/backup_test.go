package backup

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func save(t *testing.T, p *Repository, cluster, text string) File {
	t.Helper()
	f, err := p.Save(t.Context(), cluster, t.TempDir(), func(w io.Writer) (Content, error) {
		_, err := io.WriteString(w, text)
		return Content{Revision: 7}, err
	})
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// Backups are listed newest first, other files are ignored, and a backup is read back
// unchanged.
func TestRepository_SaveListFetch(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	p := New(Directory(dir))
	if all, err := p.List(t.Context()); !errors.Is(err, os.ErrNotExist) {
		t.Fatalf("List() of a missing directory = %v, %v; want os.ErrNotExist", all, err)
	}

	first := save(t, p, "c-1", "one")
	for _, other := range []string{"notes.txt", "x.stave", "c-1-20261223T120000Z-x.stave", first.Name + ".tmp-1"} {
		if err := os.WriteFile(filepath.Join(dir, other), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	older := fileName("c-1", first.At.Add(-time.Hour), 3)
	if err := os.WriteFile(filepath.Join(dir, older), []byte("zero"), 0o600); err != nil {
		t.Fatal(err)
	}

	all, err := p.List(t.Context())
	if err != nil || len(all) != 2 || all[0] != first || all[1].Name != older || all[1].Revision != 3 || all[1].Size != 4 {
		t.Fatalf("List() = %+v, %v; want both backups, newest first", all, err)
	}

	var b bytes.Buffer
	if err := p.Fetch(t.Context(), first.Name, &b); err != nil || b.String() != "one" {
		t.Errorf("Fetch() = %q, %v; want \"one\"", &b, err)
	}
}

// A failed backup leaves no files behind.
func TestRepository_FailedSaveLeavesNoFiles(t *testing.T) {
	dir := t.TempDir()
	broken := errors.New("broken")
	if _, err := New(Directory(dir)).Save(t.Context(), "c", dir, func(io.Writer) (Content, error) {
		return Content{}, broken
	}); !errors.Is(err, broken) {
		t.Errorf("Save returned an unexpected error value: %v", err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
		t.Errorf("remaining files = %v, %v; want none", left, err)
	}
}

// corruptingStore corrupts the files that it stores.
type corruptingStore struct{ Directory }

func (d corruptingStore) Put(ctx context.Context, name string, from io.Reader, size int64) error {
	return errors.Join(d.Directory.Put(ctx, name, from, size),
		os.WriteFile(filepath.Join(string(d.Directory), name), []byte("twp"), 0o600))
}

// A backup that fails verification is removed.
func TestRepository_VerifiesBackup(t *testing.T) {
	p := &Repository{corruptingStore{Directory(t.TempDir())}}
	_, err := p.Save(t.Context(), "c", t.TempDir(), func(w io.Writer) (Content, error) {
		_, err := io.WriteString(w, "two")
		return Content{Revision: 1}, err
	})
	if err == nil || !strings.Contains(err.Error(), "checksum mismatch") {
		t.Errorf("Save returned an unexpected error value: %v", err)
	}
	if all, err := p.List(t.Context()); err != nil || len(all) != 0 {
		t.Errorf("remaining files = %v, %v; want none", all, err)
	}
}

// writeOnly is a store that denies permission to read its files.
type writeOnly struct{ Directory }

func (writeOnly) Get(context.Context, string) (io.ReadCloser, error) { return nil, os.ErrPermission }

// An unreadable backup is discarded, and the scheduler keeps reporting that backups are late.
func TestScheduler_Unreadable(t *testing.T) {
	dir := Directory(t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		k := &Scheduler{
			Repository: &Repository{writeOnly{dir}},
			Interval:   time.Hour,
			Group:      "c",
			TempDir:    string(dir),
			Logger:     slog.New(slog.DiscardHandler),
			Rank:       func() int { return 0 },
			Write:      func(context.Context, io.Writer) (Content, error) { return Content{Revision: 1}, nil },
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		go k.Run(ctx)
		time.Sleep(3 * time.Hour)
		if late := k.Late(); !strings.Contains(late, os.ErrPermission.Error()) {
			t.Errorf("Late() after 3 h without a readable backup = %q, want a permission error", late)
		}
		if all, err := k.Repository.List(ctx); err != nil || len(all) != 0 {
			t.Errorf("remaining files = %v, %v; want none", all, err)
		}
	})
}

// One of three nodes creates the backups, and another takes over when the first one stops. Old
// backups are deleted. If no node can create a backup, all nodes report that backups are late.
func TestScheduler_FailoverAndRetention(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		var counts [3]atomic.Int64
		var broken atomic.Bool
		made := func() [3]int64 { return [3]int64{counts[0].Load(), counts[1].Load(), counts[2].Load()} }
		firstDue := time.Now()
		var keepers []*Scheduler
		var stops []context.CancelFunc
		for i := range counts {
			k := &Scheduler{
				Repository: New(Directory(dir)), Interval: time.Hour, Retention: 10 * time.Hour, Group: "c", TempDir: dir,
				Logger: slog.New(slog.DiscardHandler),
				Rank:   func() int { return i },
				Write: func(_ context.Context, w io.Writer) (Content, error) {
					if time.Since(firstDue) < 30*time.Minute {
						return Content{}, ErrEmptyState
					}
					if broken.Load() {
						return Content{}, errors.New("no leader")
					}
					counts[i].Add(1)
					_, err := io.WriteString(w, "state")
					return Content{Revision: 1}, err
				},
			}

			one, stop := context.WithCancel(ctx)
			keepers = append(keepers, k)
			stops = append(stops, stop)
			go k.Run(one)
		}

		time.Sleep(5*time.Hour + time.Minute)
		if got := made(); got != [3]int64{5, 0, 0} {
			t.Errorf("backups per node after 5 h = %v, want 5 from the first node", got)
		}

		stops[0]()
		time.Sleep(20 * time.Hour)
		if got := made(); got[0] != 5 || got[1] < 18 || got[2] != 0 {
			t.Errorf("unexpected backup counts per node after the first node stopped: %v", got)
		}

		all, err := keepers[1].Repository.List(ctx)
		if err != nil || len(all) < 9 || len(all) > 11 {
			t.Errorf("%d backups were kept, want only the backups from the last 10 h: %v", len(all), err)
		}

		broken.Store(true)
		if late := keepers[1].Late(); late != "" {
			t.Error(late)
		}

		time.Sleep(3 * time.Hour)
		for _, k := range keepers[1:] {
			if late := k.Late(); !strings.Contains(late, "no leader") || !strings.Contains(late, dir) {
				t.Errorf("Late() after 3 h without a backup returned an unexpected message: %q", late)
			}
		}
	})
}

// A backup from a node whose clock is ahead neither delays later backups nor causes other backups
// to be deleted.
func TestScheduler_WrongClock(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		for _, at := range []time.Duration{31 * 24 * time.Hour, -40 * time.Hour, -60 * time.Hour} {
			if err := os.WriteFile(filepath.Join(dir, fileName("c", time.Now().Add(at), 1)), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}

		k := &Scheduler{
			Repository: New(Directory(dir)),
			Interval:   time.Hour,
			Retention:  10 * time.Hour,
			Group:      "c",
			TempDir:    dir,
			Logger:     slog.New(slog.DiscardHandler),
			Rank:       func() int { return 0 },
			Write:      func(context.Context, io.Writer) (Content, error) { return Content{Revision: 2}, nil },
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		go k.Run(ctx)
		time.Sleep(3*time.Hour + time.Minute)
		all, err := k.Repository.List(ctx)
		if err != nil || len(all) != 3+4 {
			t.Errorf("List returned %d backups and error %v, want the existing backups plus one per hour: %+v", len(all), err,
				all)
		}
	})
}

// The cluster's clocks are a year ahead for a whole retention period and are then corrected.
// Backups that are created after the correction must be kept.
func TestScheduler_ClockCorrected(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		var revision atomic.Uint64
		next := func() uint64 { return revision.Add(1) }
		for i := range 11 {
			at := time.Now().AddDate(1, 0, 0).Add(time.Duration(i) * time.Hour)
			if err := os.WriteFile(filepath.Join(dir, fileName("c", at, next())), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}

		k := &Scheduler{
			Repository: New(Directory(dir)),
			Interval:   time.Hour,
			Retention:  10 * time.Hour,
			Group:      "c",
			TempDir:    dir,
			Logger:     slog.New(slog.DiscardHandler),
			Rank:       func() int { return 0 },
			Write:      func(context.Context, io.Writer) (Content, error) { return Content{Revision: next()}, nil },
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		go k.Run(ctx)
		time.Sleep(5*time.Hour + time.Minute)
		all, err := k.Repository.List(ctx)
		made := 0
		for _, f := range all {
			if f.Revision > 11 {
				made++
			}
		}

		if want := int(revision.Load()) - 11; err != nil || made != want {
			t.Errorf("only %d of the %d new backups were kept: %v", made, want, err)
		}
	})
}

// undeletable is a store that denies deletions.
func TestScheduler_FailedBackupDeletesNothing(t *testing.T) {
	const expired = 3
	dir := t.TempDir()
	for i := range expired {
		at := time.Now().AddDate(0, 0, -1-i)
		if err := os.WriteFile(filepath.Join(dir, fileName("c", at, 1)), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	s := &Scheduler{
		Repository: New(writeOnly{Directory(dir)}),
		Interval:   time.Hour,
		Retention:  time.Hour,
		Group:      "c",
		TempDir:    dir,
		Logger:     slog.New(slog.DiscardHandler),
		Rank:       func() int { return 0 },
		Write:      func(context.Context, io.Writer) (Content, error) { return Content{Revision: 2}, nil },
	}
	if _, err := s.step(t.Context()); err == nil {
		t.Fatal("an unreadable backup succeeded")
	}
	if all, err := s.Repository.List(t.Context()); err != nil || len(all) != expired {
		t.Errorf("remaining files = %v, %v; want all %d", all, err, expired)
	}
}

type undeletable struct{ Store }

func (undeletable) Remove(context.Context, string) error { return errors.New("access denied") }

func TestScheduler_Prune(t *testing.T) {
	const hours = 730
	for name, tt := range map[string]struct {
		interval time.Duration
		deny     bool
		kept     int
		log      string
	}{
		"same interval":    {time.Hour, false, 720, "expired backup deleted"},
		"longer interval":  {24 * time.Hour, false, 696, "expired backup deleted"},
		"shorter interval": {time.Minute, false, hours, "backup created"},
		"deletion denied":  {time.Hour, true, hours, "access denied"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "backups[1")
			synctest.Test(t, func(t *testing.T) {
				store := Store(Directory(dir))
				if err := os.Mkdir(dir, 0o700); err != nil {
					t.Fatal(err)
				}

				for i := range hours { // the backups are 25 to 754 hours old
					at := time.Now().Add(-time.Duration(25+i) * time.Hour)
					if err := os.WriteFile(filepath.Join(dir, fileName("c", at, 1)), nil, 0o600); err != nil {
						t.Fatal(err)
					}
				}

				if tt.deny {
					store = undeletable{store}
				}

				var log strings.Builder
				s := &Scheduler{
					Repository: New(store),
					Interval:   tt.interval,
					Retention:  720 * time.Hour,
					Group:      "c",
					TempDir:    dir,
					Logger:     slog.New(slog.NewTextHandler(&log, nil)),
					Rank:       func() int { return 0 },
					Write:      func(context.Context, io.Writer) (Content, error) { return Content{Revision: 2}, nil },
				}

				if _, err := s.step(t.Context()); err != nil {
					t.Fatal(err)
				}
				if all, err := s.Repository.List(t.Context()); err != nil || len(all) != tt.kept+1 {
					t.Errorf("List() = %d backups, %v; want %d old backups and a new one", len(all), err, tt.kept)
				}
				if !strings.Contains(log.String(), tt.log) {
					t.Errorf("the log does not contain %q:\n%s", tt.log, &log)
				}
			})
		})
	}
}

func TestCaveats(t *testing.T) {
	now := time.Now()
	file := func(cluster string, age time.Duration, revision uint64) File {
		return File{Name: fileName(cluster, now.Add(-age), revision), Cluster: cluster, At: now.Add(-age), Revision: revision}
	}
	for want, list := range map[string][]File{
		"":                      {file("a", 0, 9), file("a", time.Hour, 9), file("a", 2*time.Hour, 5)},
		"more than one cluster": {file("a", 0, 5), file("b", time.Hour, 9)},
		"in the future":         {file("a", -time.Hour, 9), file("a", 0, 5)},
		"higher revision":       {file("a", 0, 5), file("a", time.Hour, 9)},
	} {
		got := Caveats(list, now)
		if len(got) != min(len(want), 1) || !strings.Contains(strings.Join(got, ""), want) {
			t.Errorf("Caveats(%v) = %q, want %q", list, got, want)
		}
	}
}

type hung struct{ Directory }

func (hung) List(ctx context.Context) (map[string]int64, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestScheduler_ReportsHungStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Scheduler{Repository: New(hung{}), Interval: time.Hour}
		run(t, s)
		time.Sleep(2 * time.Minute)
		if s.Failure() == nil {
			t.Error("Failure() = nil, but the store has not responded for two minutes")
		}
	})
}

// keepsDamage keeps the files that it has corrupted.
type keepsDamage struct{ corruptingStore }

func (keepsDamage) Remove(context.Context, string) error { return os.ErrPermission }

func newScheduler(t *testing.T, store Store) *Scheduler {
	return &Scheduler{
		Repository: New(store), Interval: time.Hour, Group: "c", TempDir: t.TempDir(), Logger: slog.New(slog.DiscardHandler),
		Rank: func() int { return 0 },
		Write: func(_ context.Context, w io.Writer) (Content, error) {
			_, err := io.WriteString(w, "two")
			return Content{Revision: 1}, err
		},
		Verify: func(r io.Reader) error {
			text, err := io.ReadAll(r)
			if err == nil && string(text) != "two" {
				return errors.New("damaged")
			}
			return err
		},
	}
}

// run runs a scheduler until the test ends. It stops before its directories are removed, because it may be writing.
func run(t *testing.T, s *Scheduler) {
	var running sync.WaitGroup
	running.Go(func() { s.Run(t.Context()) })
	t.Cleanup(running.Wait)
}

func TestScheduler_DamagedFileIsNoBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := keepsDamage{corruptingStore{Directory(t.TempDir())}}
		writer := newScheduler(t, store)
		other := newScheduler(t, store)
		other.Rank = func() int { return 1 }
		run(t, writer)
		time.Sleep(time.Second) // or it could read a file just before that is damaged
		run(t, other)

		time.Sleep(150 * time.Minute)
		for _, s := range []*Scheduler{writer, other} {
			if s.Late() == "" {
				t.Errorf("the node of rank %d counts a damaged file from %s", s.Rank(), s.Newest())
			}
		}
	})
}

// Two nodes that saved the same revision in the same second each took their own file for proof of a shared destination.
func TestScheduler_DetectsUnsharedDestination(t *testing.T) {
	for name, silence := range map[string]time.Duration{"simultaneous backups": 0, "silent member": time.Minute} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				other := New(Directory(t.TempDir()))
				s := newScheduler(t, Directory(t.TempDir()))
				writeAs := func(node string) func(io.Writer) (Content, error) {
					return func(io.Writer) (Content, error) { return Content{Revision: 1, Writer: node}, nil }
				}
				theirs, err := other.Save(t.Context(), s.Group, t.TempDir(), writeAs("n2"))
				if err != nil {
					t.Fatal(err)
				}

				start := time.Now()
				s.Write = func(_ context.Context, w io.Writer) (Content, error) { return writeAs("n1")(w) }
				s.Others = func(context.Context) (map[string]string, bool) {
					if time.Since(start) < silence {
						return nil, false
					}
					return map[string]string{"n2": theirs.Name}, true
				}
				run(t, s)

				time.Sleep(s.Interval/slotsPerInterval + time.Second)
				if s.Failure() == nil {
					t.Error("Failure() = nil, but each node has its own directory")
				}
			})
		})
	}
}

// The members that have not been upgraded must count, prune and restore the same files.
func TestFileName_HasReleasedTimeFormat(t *testing.T) {
	at := time.Date(2026, 12, 23, 12, 0, 0, 0, time.UTC)
	name := fileName("c", at.Add(123456*time.Microsecond), 7)
	got, err := time.Parse("20060102T150405Z", strings.Split(name, "-")[1])
	if err != nil || !got.Truncate(time.Second).Equal(at) {
		t.Errorf("the time of %s is %s, %v", name, got, err)
	}
}

// stalling is a store in which the first call of one method hangs halfway.
type stalling struct {
	Directory
	method     string
	hasStalled atomic.Bool
}

func (s *stalling) stall(ctx context.Context, method string) error {
	if method != s.method || s.hasStalled.Swap(true) {
		return nil
	}
	<-ctx.Done()
	return ctx.Err()
}

func (s *stalling) List(ctx context.Context) (map[string]int64, error) {
	if err := s.stall(ctx, "List"); err != nil {
		return nil, err
	}
	return s.Directory.List(ctx)
}

func (s *stalling) Put(ctx context.Context, name string, from io.Reader, size int64) error {
	if err := s.stall(ctx, "Put"); err != nil {
		return err
	}
	return s.Directory.Put(ctx, name, from, size)
}

func (s *stalling) Get(ctx context.Context, _ string) (io.ReadCloser, error) {
	r, w := io.Pipe()
	go func() {
		_, _ = io.WriteString(w, "t")
		if err := s.stall(ctx, "Get"); err != nil {
			w.CloseWithError(err)
		}
		_, _ = io.WriteString(w, "wo")
		w.Close()
	}()
	return r, nil
}

func TestScheduler_ContinuesAfterStall(t *testing.T) {
	for _, method := range []string{"List", "Put", "Get"} {
		synctest.Test(t, func(t *testing.T) {
			s := newScheduler(t, &stalling{Directory: Directory(t.TempDir()), method: method})
			run(t, s)

			time.Sleep(maxStall + time.Second)
			if err := s.Failure(); !errors.Is(err, errStalled) {
				t.Errorf("%s: Failure() = %v, want the stall", method, err)
			}
			time.Sleep(3 * time.Hour)
			if late := s.Late(); late != "" || s.Failure() != nil {
				t.Errorf("%s: after the stall, Late() = %q and Failure() = %v", method, late, s.Failure())
			}
		})
	}
}
