// Package logseam lets tests put a simulated disk between a tablet server and its logs. The replacement travels in
// the context of tablet.Start, which keeps it out of the stable API.
package logseam

import (
	"context"

	"github.com/stavedb/stave/internal/base/platform"
)

// Wrapper receives each log that the server in the given directory has opened, before any other use. The server then
// calls the methods of the result, but still passes the original to the application's callbacks. After an error,
// the server closes the original.
//
// The type arguments are routing.TableBucket and tablet.Log, which this layer cannot import.
type Wrapper[Bucket, Log any] func(dir string, bucket Bucket, log Log) (Log, error)

type key struct{}

// With returns a context that makes tablet.Start use wrap.
func With[Bucket, Log any](ctx context.Context, wrap Wrapper[Bucket, Log]) context.Context {
	return context.WithValue(ctx, key{}, wrap)
}

// From returns the Wrapper that was passed to With, or one that returns the original log.
func From[Bucket, Log any](ctx context.Context) Wrapper[Bucket, Log] {
	if wrap, ok := ctx.Value(key{}).(Wrapper[Bucket, Log]); ok {
		return wrap
	}
	return func(_ string, _ Bucket, log Log) (Log, error) { return log, nil }
}

// Space returns the available and total bytes of the volume that has a directory, or zeros if they are unknown.
type Space func(dir string) (free, size uint64)

type spaceKey struct{}

// WithSpace returns a context that makes tablet.Start use measure.
func WithSpace(ctx context.Context, measure Space) context.Context {
	return context.WithValue(ctx, spaceKey{}, measure)
}

// SpaceFrom returns the Space that was passed to WithSpace, or that of the operating system.
func SpaceFrom(ctx context.Context) Space {
	if measure, ok := ctx.Value(spaceKey{}).(Space); ok {
		return measure
	}
	return platform.DiskSpace
}
