package state

import (
	"slices"

	"github.com/stavedb/stave/catalog"
)

// Limit describes one field of catalog.Limits. Merging, resetting, checking and the CLI all read LimitTable.
type Limit struct {
	// Name is the name in catalog.SetLimits.Reset.
	Name string
	// Flag and Help are those of 'stave cluster limits'.
	Flag, Help string
	// Exactly one of Count and Size is set, and returns the field.
	Count func(*catalog.Limits) *uint32
	Size  func(*catalog.Limits) *uint64

	// check returns the error for a value other than 0. The maximum is that of catalog.MaxLimits.
	check func(name string, value, maximum uint64) *catalog.Error
	// notForDatabase, if set, is the format of the error for a database.
	notForDatabase string
}

// LimitTable returns all limits, in the order in which they are checked.
func LimitTable() []Limit { return slices.Clone(limitTable) }

var limitTable = []Limit{
	{
		Name: "bytes", Size: func(l *catalog.Limits) *uint64 { return &l.Bytes }, check: checkQuotaLimit,
		Flag: "quota-bytes", Help: "maximum size of the cluster state, or of the database, such as 1GiB",
	},
	{
		Name: "znode_bytes", Size: func(l *catalog.Limits) *uint64 { return &l.ZnodeBytes }, // see setLimits
		Flag: "znode-quota-bytes", Help: "part of the cluster's quota that is set aside for znodes",
		notForDatabase: "a znode quota cannot be set for database %s",
	},
	{
		Name: "reshard_rate", Size: func(l *catalog.Limits) *uint64 { return &l.ReshardRate }, check: checkRateLimit,
		Flag: "reshard-rate",
		Help: "bytes per second that the reshards of one tablet server may write, such as 64MiB; 8MiB unless set",

		notForDatabase: "a reshard rate cannot be set for database %s, because it applies to whole tablet servers",
	},
	{
		Name: "buckets", Count: func(l *catalog.Limits) *uint32 { return &l.Buckets }, check: checkCountLimit,
		Flag: "buckets", Help: "maximum number of buckets per partition or unpartitioned table",
	},
	{
		Name: "partitions", Count: func(l *catalog.Limits) *uint32 { return &l.Partitions }, check: checkCountLimit,
		Flag: "partitions", Help: "maximum number of partitions per table",
	},
	{
		Name: "replicas", Count: func(l *catalog.Limits) *uint32 { return &l.Replicas }, check: checkCountLimit,
		Flag: "replicas", Help: "maximum number of replicas that one command can create",
	},
}

// Get returns the limit's value in l.
func (limit *Limit) Get(l *catalog.Limits) uint64 {
	if limit.Count != nil {
		return uint64(*limit.Count(l))
	}
	return *limit.Size(l)
}

// set takes a value that Get has returned, or 0.
func (limit *Limit) set(l *catalog.Limits, value uint64) {
	if limit.Count != nil {
		*limit.Count(l) = uint32(value)
		return
	}
	*limit.Size(l) = value
}

func checkQuotaLimit(_ string, value, maximum uint64) *catalog.Error {
	if value > maximum {
		return rejectLimit(catalog.ErrTooLarge, maximum, value, "quota of %d bytes exceeds the maximum of %d", value, maximum)
	}
	return nil
}

// minReshardRate keeps the wait after one batch short, so that a higher limit takes effect soon.
const minReshardRate = 64 << 10

func checkRateLimit(_ string, value, maximum uint64) *catalog.Error {
	if value < minReshardRate || value > maximum {
		return reject(catalog.ErrInvalidArgument, "the reshard rate is %d bytes per second, want %d to %d",
			value, minReshardRate, maximum)
	}
	return nil
}

func checkCountLimit(name string, value, maximum uint64) *catalog.Error {
	if value > maximum {
		return rejectLimit(catalog.ErrTooLarge, maximum, value, "%s limit %d exceeds the maximum of %d", name, value, maximum)
	}
	return nil
}
