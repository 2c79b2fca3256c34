package router

import (
	"cmp"
	"errors"
	"fmt"
)

// Options has the fields of client.RouterOptions.
type Options struct {
	RoundRobin                    bool
	Partitions, Pending, Attempts int
}

// Upper limits for Options.
const (
	maxPartitions = 1 << 24
	maxAttempts   = 1000
)

// WithDefaults replaces the zero values.
func (o Options) WithDefaults() Options {
	o.Partitions = cmp.Or(o.Partitions, 100_000)
	o.Pending = cmp.Or(o.Pending, 16_384)
	o.Attempts = cmp.Or(o.Attempts, 64)
	return o
}

// Validate reports every value that is out of range.
func (o Options) Validate() error {
	var errs []error
	check := func(field string, v, limit int) {
		if v < 1 || v > limit {
			errs = append(errs, fmt.Errorf("%s is %d, want 1 to %d", field, v, limit))
		}
	}
	check("partitions", o.Partitions, maxPartitions)
	check("pending", o.Pending, maxPartitions)
	check("attempts", o.Attempts, maxAttempts)
	return errors.Join(errs...)
}

// RowOptions describes one call. The functions that return a client.RouteOption document its fields.
type RowOptions struct {
	Create, Idempotent, ReadOnly bool
	roundRobin                   bool // set by Do and DoAll, whose callers do not call NewBatch
}
