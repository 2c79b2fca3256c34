package watch

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/knob"
)

// The defaults of Config.
var (
	defaultEvents  = knob.New("watch.defaultEvents", 100_000, 32)
	defaultBytes   = knob.New[int64]("watch.defaultBytes", 64<<20, 64<<10)
	defaultPending = knob.New[int64]("watch.defaultPending", 8<<20, 16<<10)
)

// Config configures a History. Limits that are zero or negative use their defaults.
type Config struct {
	// MaxEvents is the maximum number of retained events. Revisions without changes do not count,
	// so an idle catalog retains its history. A lower value forces disconnected readers to reload
	// the full state sooner. The default is 100,000.
	MaxEvents int
	// MaxBytes limits the estimated memory used by retained events and their encodings. It is
	// enforced on every publish. The newest event is always retained, regardless of its size. The
	// default is 64 MiB.
	MaxBytes int64
	// MaxPending is the maximum lag of a subscription, measured as the total size in bytes of its
	// undelivered matching events. Beyond this limit, Subscription.Err returns a *SlowError. Until a
	// subscription first catches up, its initial lag is added to the limit. The default is 8 MiB.
	MaxPending int64
	// TablePath returns the path of the table with the given ID. The publisher calls it for
	// partition changes, which identify their table only by ID. It must use the state that was just
	// made visible to readers, and must also resolve dropped tables that are still being purged.
	//
	// If TablePath is nil, only tables written in the same batch can be resolved, and partitions of
	// other tables do not match database or path filters.
	TablePath func(catalog.TableID) (path string, ok bool)
	// Servers returns the tablet servers that an event concerns, or true if it concerns all of them. The
	// publisher calls it once for each event, like TablePath. By default, events concern no server.
	Servers func(*catalog.Event) (ids []catalog.ServerID, all bool)
}

func (c Config) withDefaults() Config {
	if c.MaxEvents <= 0 {
		c.MaxEvents = defaultEvents.Get()
	}
	if c.MaxBytes <= 0 {
		c.MaxBytes = defaultBytes.Get()
	}
	if c.MaxPending <= 0 {
		c.MaxPending = defaultPending.Get()
	}
	if c.TablePath == nil {
		c.TablePath = func(catalog.TableID) (string, bool) { return "", false }
	}
	if c.Servers == nil {
		c.Servers = func(*catalog.Event) ([]catalog.ServerID, bool) { return nil, false }
	}
	return c
}
