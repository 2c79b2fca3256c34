package snapshots

import (
	"errors"
	"fmt"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/catalog/state"
	"github.com/stavedb/stave/internal/base/codec"
)

// The tag of a row is either its catalog.ObjectKind or one of these values. Tags are part of the
// snapshot format.
const (
	tagResult   = 0x40 + iota // a stored result, which follows its client's row
	tagEvent                  // an event of the watch history
	tagRestore                // a restore in progress
	tagRestored               // a row of the restore in progress
	tagSummary                // the summary of the events before the watch history
	tags
)

// newRecord returns a pointer to an empty record for a tag, or nil if the tag is unknown.
func newRecord(tag uint8) any {
	switch tag {
	case uint8(catalog.ObjectPartition):
		return new(partitionColumns)
	case tagResult:
		return new(resultRecord)
	case tagEvent:
		return new(eventRecord)
	case tagRestore:
		return new(state.Restore)
	case tagRestored:
		return new(objectRecord)
	case tagSummary:
		return new(Summary)
	}
	return state.NewObject(catalog.ObjectKind(tag))
}

// resultRecord is the stored result of one command from a client.
type resultRecord struct {
	Client   catalog.ClientID
	Sequence uint64
	Result   catalog.Result
}

// objectRecord is an encoded row of any kind. The zero value means no row.
type objectRecord struct {
	Kind catalog.ObjectKind
	Data []byte
}

func encodeObject(o catalog.Object) (objectRecord, error) {
	if o == nil {
		return objectRecord{}, nil
	}
	data, err := codec.Marshal(o)
	return objectRecord{Kind: o.Object(), Data: data}, err
}

func (r objectRecord) decode() (catalog.Object, error) {
	if r.Kind == 0 && r.Data == nil {
		return nil, nil
	}
	o := state.NewObject(r.Kind)
	if o == nil {
		return nil, fmt.Errorf("unknown row kind %d", r.Kind)
	}
	err := codec.Unmarshal(r.Data, o)
	return o, err
}

// eventRecord is an event of the watch history.
type eventRecord struct {
	Event   catalog.Event
	Changes []changeRecord
}

type changeRecord struct{ Before, After objectRecord }

func (c changeRecord) validate() error {
	before := c.Before.Kind
	after := c.After.Kind
	empty := before == 0 && after == 0
	mixed := before != 0 && after != 0 && before != after
	if empty || mixed {
		return errors.New("a change must have one row, or two rows of the same kind")
	}
	return nil
}

func encodeEvent(e *catalog.Event) (*eventRecord, error) {
	r := &eventRecord{Event: *e, Changes: make([]changeRecord, len(e.Changes))}
	for i, c := range e.Changes {
		before, beforeErr := encodeObject(c.Before)
		after, afterErr := encodeObject(c.After)
		r.Changes[i] = changeRecord{Before: before, After: after}
		if err := errors.Join(beforeErr, afterErr, r.Changes[i].validate()); err != nil {
			return nil, err
		}
	}
	return r, nil
}

func (r *eventRecord) decode() (*catalog.Event, error) {
	e := r.Event
	for _, c := range r.Changes {
		before, beforeErr := c.Before.decode()
		after, afterErr := c.After.decode()
		if err := errors.Join(beforeErr, afterErr, c.validate()); err != nil {
			return nil, err
		}
		e.Changes = append(e.Changes, catalog.Change{Before: before, After: after})
	}
	return &e, nil
}
