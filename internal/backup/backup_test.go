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
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func save(t *testing.T, p *Place, cluster, text string) File {
	t.Helper()
	f, err := p.Save(t.Context(), cluster, t.TempDir(), func(w io.Writer) (uint64, error) {
		_, err := io.WriteString(w, text)
		return 7, err
	})
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// Backups are listed newest first, other files are ignored, and a backup is read back
// unchanged.
func TestPlace(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "new")
	p := New(Directory(dir))
	if all, err := p.List(t.Context()); !errors.Is(err, os.ErrNotExist) {
		t.Fatalf("a place that is not there yet: %v, %v", all, err)
	}
	first := save(t, p, "c-1", "one")
	for _, other := range []string{"notes.txt", "x.stave", "c-1-20261223T120000Z-x.stave", first.Name + ".tmp-1"} {
		if err := os.WriteFile(filepath.Join(dir, other), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	older := nameOf("c-1", first.At.Add(-time.Hour), 3)
	if err := os.WriteFile(filepath.Join(dir, older), []byte("zero"), 0o600); err != nil {
		t.Fatal(err)
	}
	all, err := p.List(t.Context())
	if err != nil || len(all) != 2 || all[0] != first || all[1].Name != older || all[1].Revision != 3 || all[1].Size != 4 {
		t.Fatalf("got %+v, %v", all, err)
	}
	var b bytes.Buffer
	if err := p.Fetch(t.Context(), first.Name, &b); err != nil || b.String() != "one" {
		t.Errorf("got %q, %v", &b, err)
	}
}

// A backup that cannot be written leaves no files.
func TestPlace_Unwritten(t *testing.T) {
	dir := t.TempDir()
	broken := errors.New("broken")
	if _, err := New(Directory(dir)).Save(t.Context(), "c", dir, func(io.Writer) (uint64, error) { return 0, broken }); !errors.Is(err, broken) {
		t.Errorf("got %v", err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
		t.Errorf("left %v, %v", left, err)
	}
}

// damaging is a store that damages the files it stores.
type damaging struct{ Directory }

func (d damaging) Put(ctx context.Context, name string, from io.Reader, size int64) error {
	return errors.Join(d.Directory.Put(ctx, name, from, size), os.WriteFile(filepath.Join(string(d.Directory), name), []byte("twp"), 0o600))
}

// A file that cannot be read back unchanged does not count as a backup.
func TestPlace_ReadBack(t *testing.T) {
	p := &Place{damaging{Directory(t.TempDir())}}
	_, err := p.Save(t.Context(), "c", t.TempDir(), func(w io.Writer) (uint64, error) {
		_, err := io.WriteString(w, "two")
		return 1, err
	})
	if err == nil || !strings.Contains(err.Error(), "not what was written") {
		t.Errorf("got %v", err)
	}
	if all, err := p.List(t.Context()); err != nil || len(all) != 0 {
		t.Errorf("left %v, %v", all, err)
	}
}

// writeOnly is a store whose files cannot be read, for example for lack of a right.
type writeOnly struct{ Directory }

func (writeOnly) Get(context.Context, string) (io.ReadCloser, error) { return nil, os.ErrPermission }

// A backup that cannot be read does not count, and the keeper goes on reporting that there is
// none.
func TestKeeper_Unreadable(t *testing.T) {
	dir := Directory(t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		k := &Keeper{
			Place: &Place{writeOnly{dir}}, Every: time.Hour, Cluster: "c", Scratch: string(dir), Logger: slog.New(slog.DiscardHandler),
			Turn: func() int { return 0 }, Write: func(context.Context, io.Writer) (uint64, error) { return 1, nil },
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go k.Run(ctx)
		time.Sleep(3 * time.Hour)
		if late := k.Late(); !strings.Contains(late, os.ErrPermission.Error()) {
			t.Errorf("after 3 h without a readable backup: %q", late)
		}
		if all, err := k.Place.List(ctx); err != nil || len(all) != 0 {
			t.Errorf("left %v, %v", all, err)
		}
	})
}

// One of three nodes makes the backups, and another node continues when it has stopped. Old
// backups are deleted. If no node can make a backup, all nodes report that.
func TestKeeper(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var counts [3]atomic.Int64
		var broken atomic.Bool
		made := func() [3]int64 { return [3]int64{counts[0].Load(), counts[1].Load(), counts[2].Load()} }
		began := time.Now()
		var keepers []*Keeper
		var stops []context.CancelFunc
		for i := range counts {
			k := &Keeper{
				Place: New(Directory(dir)), Every: time.Hour, Keep: 10 * time.Hour, Cluster: "c", Scratch: dir, Logger: slog.New(slog.DiscardHandler),
				Turn: func() int { return i },
				Write: func(_ context.Context, w io.Writer) (uint64, error) {
					if time.Since(began) < 30*time.Minute {
						return 0, ErrNothing
					}
					if broken.Load() {
						return 0, errors.New("no leader")
					}
					counts[i].Add(1)
					_, err := io.WriteString(w, "state")
					return 1, err
				},
			}
			one, stop := context.WithCancel(ctx)
			keepers, stops = append(keepers, k), append(stops, stop)
			go k.Run(one)
		}
		time.Sleep(5*time.Hour + time.Minute)
		if got := made(); got != [3]int64{5, 0, 0} {
			t.Errorf("in 5 h the nodes made %v backups, want 5 of the first", got)
		}
		stops[0]()
		time.Sleep(20 * time.Hour)
		if got := made(); got[0] != 5 || got[1] < 18 || got[2] != 0 {
			t.Errorf("after the first node has gone: %v", got)
		}
		all, err := keepers[1].Place.List(ctx)
		if err != nil || len(all) < 9 || len(all) > 11 {
			t.Errorf("%d are kept, want those of 10 h: %v", len(all), err)
		}
		broken.Store(true)
		if late := keepers[1].Late(); late != "" {
			t.Error(late)
		}
		time.Sleep(3 * time.Hour)
		for _, k := range keepers[1:] {
			if late := k.Late(); !strings.Contains(late, "no leader") || !strings.Contains(late, dir) {
				t.Errorf("after 3 h without one: %q", late)
			}
		}
	})
}

// A backup of a node whose clock is ahead neither delays the next backups nor makes other
// backups count as old.
func TestKeeper_WrongClock(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		for _, at := range []time.Duration{31 * 24 * time.Hour, -40 * time.Hour, -60 * time.Hour} {
			if err := os.WriteFile(filepath.Join(dir, nameOf("c", time.Now().Add(at), 1)), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		k := &Keeper{
			Place: New(Directory(dir)), Every: time.Hour, Keep: 10 * time.Hour, Cluster: "c", Scratch: dir, Logger: slog.New(slog.DiscardHandler),
			Turn: func() int { return 0 }, Write: func(context.Context, io.Writer) (uint64, error) { return 2, nil },
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go k.Run(ctx)
		time.Sleep(3*time.Hour + time.Minute)
		all, err := k.Place.List(ctx)
		if err != nil || len(all) != 3+4 {
			t.Errorf("%d backups, %v, want those that were there and one each hour: %+v", len(all), err, all)
		}
	})
}

// A cluster whose clocks were a year ahead for as long as backups are kept, and were corrected,
// keeps the backups that it has made since.
func TestKeeper_ClockCorrected(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		revision := uint64(0)
		next := func() uint64 { revision++; return revision }
		for i := range 11 {
			at := time.Now().AddDate(1, 0, 0).Add(time.Duration(i) * time.Hour)
			if err := os.WriteFile(filepath.Join(dir, nameOf("c", at, next())), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		k := &Keeper{
			Place: New(Directory(dir)), Every: time.Hour, Keep: 10 * time.Hour, Cluster: "c", Scratch: dir, Logger: slog.New(slog.DiscardHandler),
			Turn: func() int { return 0 }, Write: func(context.Context, io.Writer) (uint64, error) { return next(), nil },
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go k.Run(ctx)
		time.Sleep(5*time.Hour + time.Minute)
		all, err := k.Place.List(ctx)
		made := 0
		for _, f := range all {
			if f.Revision > 11 {
				made++
			}
		}
		if err != nil || made != int(revision)-11 {
			t.Errorf("%d of the %d new backups are kept: %v", made, revision-11, err)
		}
	})
}
