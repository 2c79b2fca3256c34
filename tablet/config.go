package tablet

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/configerr"
	"github.com/stavedb/stave/internal/base/stalllog"
	"github.com/stavedb/stave/internal/syscmd"
)

const (
	defaultTTL                = 10 * time.Second
	minTTL                    = time.Second
	maxTTL                    = time.Duration(syscmd.MaxServerTTL) * time.Millisecond
	minMaxLag                 = 100 * time.Millisecond
	defaultDrainTimeout       = 5 * time.Second
	defaultMaxTrimDelay       = 10 * time.Minute
	defaultMaxCopyBytes       = 512 << 10
	maxReserveBytes     int64 = 1 << 50
)

// Config configures a tablet server. Addr and exactly one of Logs and Store are required. Dir is
// required with Logs.
type Config struct {
	// ID identifies the server in the cluster, and is stable across restarts. It must not be negative.
	ID catalog.ServerID
	// Addr is the address at which clients and other tablet servers reach this server, in the form
	// "host:port" or "NAME://host:port". It is included in routes. This package does not listen on it.
	Addr string

	// Logs stores a log for each bucket on this server's disk. The Server directs their replication, and the
	// application carries it out; see the package documentation.
	Logs LogStore
	// Store holds data that all servers access. It must embed [SharedStore].
	Store Store
	// Dir is the directory of the server's local data. It is created if necessary. The Server keeps
	// the file "tablet.db" in it, with the cluster ID, a random directory ID and a clean-shutdown marker, and locks
	// that file while it runs. Store the data in Dir as well, so that the cluster notices if it is
	// lost.
	Dir string
	// ReserveBytes is the free space on the volume of Dir at which rows stop with catalog.ErrDiskWriteLocked, so that
	// there is room to drop tables and for a node on the same volume. Followers stop at half of it. The default is 5% of
	// the volume, but 64 MiB to 4 GiB, and never more than a quarter. Raise it if the store needs space to compact.
	ReserveBytes int64
	// ShutdownFile is the path of an optional local file for a server on shared storage, which has no Dir. Close
	// records in it that the server has stopped. If the cluster could not be notified, the next Start then need not
	// wait for the lease to expire. Set it if the process also runs a node.
	ShutdownFile string
	// AdoptFrom hands the data in Dir or on shared storage to another Raft group, which may then change and delete it.
	// That group must have restored a snapshot of the data's cluster: either it replaces a lost group, or it is a copy
	// that gets a copy of the data. The value is the ID of the group that last used the data, which the error of Start
	// names. It is not needed again once the server has registered.
	AdoptFrom string

	// NoSync commits rows before Log.Sync is called, as Kafka does by default. Rows are then lost if
	// all replicas that have them lose power. After a crash of all in-sync replicas, a bucket has no
	// leader until all of its replicas are back.
	NoSync bool
	// MaxLag is how long a follower may be behind before it is removed from the ISR. Writes wait for
	// that long if a server stalls but keeps its lease. A disk operation that takes three quarters as long counts as
	// hung. It is 100 ms to 10 min, and defaults to half of the TTL.
	MaxLag time.Duration
	// MaxTrimDelay is how long a follower that is catching up or copying state may hold back [Server.Trim]. It should
	// exceed the time to rebuild a replica. The default is 10 min.
	MaxTrimDelay time.Duration
	// MaxCopyBytes limits the rows of a [CopyBatch], each of which counts 16 bytes more than its length. A larger row is
	// sent alone. The default is 512 KiB.
	MaxCopyBytes int

	// Rack is the server's failure domain. The replicas of a bucket are spread across racks. Set it on all
	// servers, or on none.
	Rack string
	// TTL is how long the lease is valid without a renewal, from 1 s to 10 min. The default is
	// 10 s. The buckets of a failed server get new leaders after 1 to 1.5 times the TTL. A server
	// that cannot reach the cluster stops serving within one TTL.
	TTL time.Duration
	// DrainTimeout limits how long Close tries to transfer leadership. The default is 5 s.
	DrainTimeout time.Duration
	// Logger receives messages about lost leases and about errors that cause a retry. By default
	// nothing is logged. A handler that blocks does not stop the server.
	Logger *slog.Logger
}

// Validate reports all invalid fields. Start calls it.
func (c Config) Validate() error {
	var errs []error
	invalid := func(field configerr.Field, format string, args ...any) {
		errs = append(errs, configerr.Errorf("tablet: %s %s", field, fmt.Sprintf(format, args...)))
	}

	if c.ID < 0 {
		errs = append(errs, fmt.Errorf("tablet: Config.ID is %d, want 0 or more", c.ID))
	}
	if c.Addr == "" {
		errs = append(errs, errors.New("tablet: Config.Addr is empty, want the host:port that clients connect to"))
	}

	switch {
	case (c.Store == nil) == (c.Logs == nil):
		errs = append(errs, errors.New("tablet: set exactly one of Config.Logs and Config.Store; "+
			"use Logs to replicate local data, or SharedStore{} if all servers access the same data"))
	case c.Store != nil && !c.isShared():
		errs = append(errs, fmt.Errorf("tablet: Config.Store is a %T, which does not embed SharedStore; "+
			"for local data, use Config.Logs, also with a replication factor of 1", c.Store))
	case c.isShared() && c.Dir != "":
		errs = append(errs, fmt.Errorf(
			"tablet: Config.Dir is %q, want none, because Config.Store embeds SharedStore and has no local data", c.Dir))
	case !c.isShared() && c.Dir == "":
		errs = append(errs, errors.New("tablet: Config.Dir is empty, want the directory of the server's data; "+
			"if all servers access the same data, embed SharedStore in Config.Store"))
	}

	if c.isShared() && !c.protectsSharedData() {
		errs = append(errs, fmt.Errorf("tablet: Config.Store is a %T, which embeds SharedStore but is not a Claimer; "+
			"implement that, for example by embedding ClaimDirectory", c.Store))
	}
	if c.MaxLag != 0 && (c.MaxLag < minMaxLag || c.MaxLag > maxTTL) {
		invalid("MaxLag", "is %s, want %s to %s", c.MaxLag, minMaxLag, maxTTL)
	}
	if c.TTL != 0 && (c.TTL < minTTL || c.TTL > maxTTL) {
		invalid("TTL", "is %s, want %s to %s", c.TTL, minTTL, maxTTL)
	}
	if c.ReserveBytes < 0 || c.ReserveBytes > maxReserveBytes {
		invalid("ReserveBytes", "is %d, want 0 to %d", c.ReserveBytes, maxReserveBytes)
	}
	if c.MaxTrimDelay < 0 {
		errs = append(errs, fmt.Errorf("tablet: Config.MaxTrimDelay is %s, want 0 or more", c.MaxTrimDelay))
	}
	if c.MaxCopyBytes < 0 {
		errs = append(errs, fmt.Errorf("tablet: Config.MaxCopyBytes is %d, want 0 or more", c.MaxCopyBytes))
	}
	if c.DrainTimeout < 0 {
		invalid("DrainTimeout", "is %s, want 0 or more", c.DrainTimeout)
	}
	return errors.Join(errs...)
}

func (c Config) isShared() bool {
	_, ok := c.Store.(interface{ sharedStorage() })
	return ok
}

// protectsSharedData reports whether the store knows its cluster, or has no methods that could change data.
func (c Config) protectsSharedData() bool {
	switch c.Store.(type) {
	case Claimer, SharedStore, *SharedStore:
		return true
	}
	return false
}

func (c Config) isLenient() bool {
	store, ok := c.Logs.(LenientStore)
	return ok && store.DiscardsDamage()
}

func (c Config) storage() catalog.Storage {
	switch {
	case c.isShared():
		return catalog.StorageShared
	case c.NoSync, c.isLenient():
		return catalog.StorageLocal
	}
	return catalog.StorageSynced
}

func (c Config) withDefaults() Config {
	c.TTL = cmp.Or(c.TTL, defaultTTL).Truncate(time.Millisecond)
	c.MaxLag = cmp.Or(c.MaxLag, c.TTL/2)
	c.MaxTrimDelay = cmp.Or(c.MaxTrimDelay, defaultMaxTrimDelay)
	c.MaxCopyBytes = cmp.Or(c.MaxCopyBytes, defaultMaxCopyBytes)
	c.DrainTimeout = cmp.Or(c.DrainTimeout, defaultDrainTimeout)
	c.Logger = stalllog.Wrap(cmp.Or(c.Logger, slog.New(slog.DiscardHandler))).With("tablet_server", c.ID)
	return c
}
