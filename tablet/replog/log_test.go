package replog

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/testing/testkit"
	"github.com/stavedb/stave/routing"
	"github.com/stavedb/stave/tablet"
)

var errInjected = errors.New("injected failure")

// sliceLog is a Log that cannot be trimmed, and the Store that contains it. It reads two records at a time.
type sliceLog struct {
	Log
	Store
	records []Record
	err     error
	// isFaulty makes Read return no record, and Append store only one.
	isFaulty bool
}

// newSliceLog returns a log with a record for each character. A space is a marker.
func newSliceLog(rows string) *sliceLog {
	l := &sliceLog{}
	for _, row := range []byte(rows) {
		if row == ' ' {
			l.records = append(l.records, Record{})
		} else {
			l.records = append(l.records, Record{Data: []byte{row}})
		}
	}
	return l
}

func (l *sliceLog) Open(routing.TableBucket) (Log, error) { return l, l.err }

func (l *sliceLog) End() catalog.LogOffset { return catalog.LogOffset(len(l.records)) }

func (l *sliceLog) Read(from catalog.LogOffset, _ int) ([]Record, error) {
	if l.isFaulty {
		return nil, nil
	}
	return l.records[from:min(from+2, l.End())], l.err
}

func (l *sliceLog) Append(records []Record) error {
	if l.isFaulty {
		records = records[:1]
	}
	l.records = append(l.records, records...)
	return l.err
}

func TestAdapt_KeepsLogAndItsErrors(t *testing.T) {
	l := newSliceLog("a")
	adapted, err := Adapt(l).Open(routing.TableBucket{})
	if _, isTrimmable := adapted.(tablet.Trimmer); err != nil || isTrimmable || Unwrap(adapted) != l {
		t.Fatalf("Open() = %#v, %v; want a log that wraps the store's, and cannot be trimmed", adapted, err)
	}

	l.err = errInjected
	_, openErr := Adapt(l).Open(routing.TableBucket{})
	_, epochErr := adapted.EpochAt(0)
	markerErr := adapted.AppendMarker(1)
	for _, err := range []error{openErr, epochErr, markerErr} {
		if !errors.Is(err, errInjected) {
			t.Errorf("error = %v, want %v", err, errInjected)
		}
	}
}

func TestAdapt_DetectsFaultyLog(t *testing.T) {
	l := newSliceLog("a")
	l.isFaulty = true
	if _, err := (&adaptedLog{Log: l}).read(0, 1, DefaultMaxMessageBytes); err == nil {
		t.Error("read() succeeded without a record")
	}
	if err := (&adaptedLog{Log: l}).append(make([]Record, 2)); err == nil {
		t.Error("append() succeeded although a record is missing")
	}
	if err := (&adaptedLog{Log: l}).append(nil); err != nil {
		t.Errorf("append() without records = %v", err)
	}
}

func TestRead_StopsAtEndOrSizeLimit(t *testing.T) {
	const size = recordBytes + 1
	cases := []struct {
		end            catalog.LogOffset
		maxBytes, want int
	}{
		{5, 1, 1},
		{5, 2*size - 1, 1},
		{5, 2 * size, 2},
		{5, 3 * size, 3},
		{3, DefaultMaxMessageBytes, 3},
		{5, DefaultMaxMessageBytes, 5},
	}
	for _, c := range cases {
		log := &adaptedLog{Log: newSliceLog("abcde")}
		records, err := log.read(0, c.end, c.maxBytes)
		if err != nil || len(records) != c.want {
			t.Errorf("read(0, %d, %d) returned %d records, %v; want %d", c.end, c.maxBytes, len(records), err, c.want)
		}
	}
}

func TestScan_ReturnsRowsAndNextOffset(t *testing.T) {
	cases := map[string]struct {
		stopAt   catalog.LogOffset
		err      error
		want     []catalog.LogOffset
		wantNext catalog.LogOffset
	}{
		"all rows":       {stopAt: -1, want: []catalog.LogOffset{0, 2}, wantNext: 4},
		"callback stops": {stopAt: 0, want: []catalog.LogOffset{0}, wantNext: 1},
		"read fails":     {stopAt: -1, err: errInjected},
	}
	for name, c := range cases {
		var got []catalog.LogOffset
		visit := func(offset catalog.LogOffset, _ []byte) bool {
			got = append(got, offset)
			return offset != c.stopAt
		}

		// Another record is committed after each batch, which must not prolong the scan.
		committed := catalog.LogOffset(3)
		next, err := scan(catalog.LogPosition{}, visit, func(from catalog.LogPosition, read tablet.ReadFunc) error {
			committed++
			readErr := read(&adaptedLog{Log: newSliceLog("a b cd")}, from.Offset, committed)
			return errors.Join(readErr, c.err)
		})
		if !errors.Is(err, c.err) || next.Offset != c.wantNext || !slices.Equal(got, c.want) {
			t.Errorf("%s: scan() visited %v, and returned %s, %v; want %v and %d", name, got, next, err, c.want, c.wantNext)
		}
	}
}

func TestConfig_Validate(t *testing.T) {
	store := newSliceLog("")
	cases := map[string]struct {
		change  func(*Config)
		invalid string // the field that the error names
	}{
		"defaults":         {func(*Config) {}, ""},
		"smallest message": {func(c *Config) { c.MaxMessageBytes = minMessageBytes }, ""},
		"largest message":  {func(c *Config) { c.MaxMessageBytes = maxMessageBytes }, ""},
		"small message":    {func(c *Config) { c.MaxMessageBytes = minMessageBytes - 1 }, "Config.MaxMessageBytes"},
		"large message":    {func(c *Config) { c.MaxMessageBytes = maxMessageBytes + 1 }, "Config.MaxMessageBytes"},
		"no store":         {func(c *Config) { c.Store = nil }, "Config.Store is nil"},
		"no directory":     {func(c *Config) { c.Tablet.Dir = "" }, "Config.Dir"},
		"tablet's logs":    {func(c *Config) { c.Tablet.Logs = Adapt(store) }, "Config.Tablet"},
		"tablet's store":   {func(c *Config) { c.Tablet.Store = tablet.SharedStore{} }, "Config.Tablet"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			cfg := Config{Tablet: tablet.Config{Addr: "s:1", Dir: t.TempDir()}, Store: store}
			c.change(&cfg)
			if c.invalid == "" {
				testkit.NoError(t, cfg.Validate())
				return
			}

			if _, err := Start(t.Context(), nil, cfg); err == nil || !strings.Contains(err.Error(), c.invalid) {
				t.Errorf("Start() = %v, want an error about %s", err, c.invalid)
			}
		})
	}
}
