package stavetest

import (
	"bytes"
	"fmt"
	"io"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/tablet"
	"github.com/stavedb/stave/tablet/replog"
)

// ReplogStoreAccess describes a replog.Store to TestReplogStore.
type ReplogStoreAccess struct {
	// Open returns a store that keeps all of its files in dir. If the store is an io.Closer, it is closed after its
	// logs. Open is required.
	Open func(dir string) (replog.Store, error)
	// Encode returns a valid row that contains a line of text. Set it if the log is a replog.Applier that parses its
	// rows. By default, the text is the row.
	Encode func(text []byte) []byte
}

// TestReplogStore is like [TestLogStore], for a replog.Store. It does not call Fetch. If the log is a replog.Applier,
// it also checks that the state advances with each record, and that a crash after Trim does not lose it. If the
// store is a tablet.Resharder, it checks that the log stores Record.Note.
func TestReplogStore(dir string, access ReplogStoreAccess) error {
	a := &replogAccess{ReplogStoreAccess: access, texts: map[string][]byte{}}
	logs := LogStoreAccess{Open: a.open, Append: a.append, Read: a.read}
	rules := []logRule{{"derived state", (*logTester).checkApplier}, {"notes", a.checkNotes}}
	return checkLogRules(dir, logs, rules...)
}

// replogAccess has the functions of a LogStoreAccess for a replog.Store.
type replogAccess struct {
	ReplogStoreAccess
	texts map[string][]byte // by the row that encodes them
	// isResharder is set by open.
	isResharder bool
}

func (a *replogAccess) open(dir string) (tablet.LogStore, error) {
	store, err := a.Open(dir)
	if err != nil {
		return nil, err
	}

	_, a.isResharder = store.(tablet.Resharder)
	if closer, ok := store.(io.Closer); ok {
		return closingStore{LogStore: replog.Adapt(store), Closer: closer}, nil
	}
	return replog.Adapt(store), nil
}

type closingStore struct {
	tablet.LogStore
	io.Closer
}

func (a *replogAccess) append(log tablet.Log, epoch catalog.LeaderEpoch, text []byte) error {
	row := bytes.Clone(text)
	if a.Encode != nil {
		row = a.Encode(row)
	}

	a.texts[string(row)] = text
	return replog.Unwrap(log).Append([]replog.Record{{Epoch: epoch, Data: row}})
}

func (a *replogAccess) read(log tablet.Log, offset catalog.LogOffset) ([]byte, error) {
	record, err := readRecord(replog.Unwrap(log), offset)
	if err != nil {
		return nil, err
	}

	if text, ok := a.texts[string(record.Data)]; ok {
		return text, nil
	}
	return fmt.Appendf(nil, "the unknown row %q", record.Data), nil
}

func readRecord(log replog.Log, offset catalog.LogOffset) (replog.Record, error) {
	records, err := log.Read(offset, 1)
	if err != nil {
		return replog.Record{}, err
	}
	if len(records) == 0 {
		return replog.Record{}, fmt.Errorf("Log.Read returned no record at offset %d, although End is %d", offset, log.End())
	}
	return records[0], nil
}

func (a *replogAccess) checkNotes(x *logTester) {
	log := replog.Unwrap(x.log(testBucket))
	if !a.isResharder {
		return
	}

	want := replog.Record{Epoch: 1, Note: []byte{0, '\n', 0xff}}
	must("Append", log.Append([]replog.Record{want}))
	must("Sync", log.Sync())

	x.openStore(x.copyDir())
	got, err := readRecord(replog.Unwrap(x.log(testBucket)), 0)
	must("Read", err)
	if got.Epoch != want.Epoch || len(got.Data) > 0 || !bytes.Equal(got.Note, want.Note) {
		failf("the record is %+v after a crash, want %+v; a store that can reshard must keep Record.Note", got, want)
	}
}

func (x *logTester) checkApplier() {
	log := replog.Unwrap(x.log(testBucket))
	state, ok := log.(replog.Applier)
	if !ok {
		return
	}

	const applied = 20
	records := testRecords("a", 0, 25)
	x.write(testBucket, records)
	for offset := range catalog.LogOffset(applied) {
		record, err := readRecord(log, offset)
		must("Read", err)
		must("Apply", state.Apply(record))
		if got := state.Applied(); got != offset+1 {
			failf("Applied is %d after the record at offset %d, want %d", got, offset, offset+1)
		}
	}

	trimmer, ok := log.(tablet.Trimmer)
	if !ok {
		return
	}
	must("Trim", trimmer.Trim(applied-5))
	x.expect(testBucket, records)

	x.openStore(x.copyDir())
	x.expect(testBucket, records)
	log = replog.Unwrap(x.log(testBucket))
	start := log.(tablet.Trimmer).Start()
	if got := log.(replog.Applier).Applied(); got < start || got > applied {
		failf("Applied is %d after Trim and a crash, want %d to %d; save the state in Trim", got, start, applied)
	}
}
