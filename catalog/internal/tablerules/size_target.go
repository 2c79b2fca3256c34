package tablerules

import (
	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/bytesize"
)

func parseBytes(v string) error {
	_, err := bytesize.Parse(v)
	return err
}

// validateSizeTarget checks the range of a target.
func validateSizeTarget(t *catalog.Table) *catalog.Error {
	target, hasTarget := t.SizeTarget()
	for _, key := range []string{catalog.PropMinBuckets, catalog.PropMaxBuckets} {
		if t.Property(key) != "" && !hasTarget {
			return reject(catalog.ErrInvalidConfig, "'%s' requires '%s'; set or reset them together",
				key, catalog.PropTargetSize)
		}
	}

	if target.MaxBuckets > 0 && target.MinBuckets > target.MaxBuckets {
		return reject(catalog.ErrInvalidConfig, "'%s' is %d, want at most '%s', which is %d",
			catalog.PropMinBuckets, target.MinBuckets, catalog.PropMaxBuckets, target.MaxBuckets)
	}
	return nil
}

// CheckTargetRange rejects a rescale to a count that the table's target excludes. The leader would undo it.
func CheckTargetRange(t *catalog.Table, buckets int32) *catalog.Error {
	target, _ := t.SizeTarget()
	nearest := target.Clamp(buckets)
	switch {
	case buckets < nearest:
		return reject(
			catalog.ErrInvalidAlterTable,
			"bucket count %d is below '%s' of table %s, which is %d; lower that first",
			buckets,
			catalog.PropMinBuckets,
			t.Path,
			nearest,
		)
	case buckets > nearest:
		return reject(
			catalog.ErrInvalidAlterTable,
			"bucket count %d is above '%s' of table %s, which is %d; raise that first",
			buckets,
			catalog.PropMaxBuckets,
			t.Path,
			nearest,
		)
	}
	return nil
}
