package tablet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/base/platform"
	"github.com/stavedb/stave/routing"
)

// These limits keep the samples within syscmd.MaxObstacleBytes.
const (
	maxSamples     = 5
	maxSampleBytes = 72
)

var errEnoughSamples = errors.New("no more pages are needed")

// reportSamples shows an operator what Resharder.Columns makes of some rows, until the feed ends the copy.
func (c *bucketCopy) reportSamples(ctx context.Context, view *successorView) error {
	rows, err := c.sampleRows(ctx)
	if err != nil {
		return fmt.Errorf("read sample rows: %w", err)
	}

	// Keys that are equal are not merged, because a constant key is a likely mistake.
	var samples []string
	for _, row := range rows {
		columns, err := c.resharder.copier().Columns(c.source, row)
		if errors.Is(err, ErrNoRow) {
			continue
		}
		if err != nil {
			return fmt.Errorf("decode a row: %w", err)
		}

		samples = append(samples, describeKey(view.layout.Table(), columns))
		if len(samples) == maxSamples {
			break
		}
	}

	c.advance(func() {
		c.progress.sampleKeys = cmp.Or(strings.Join(samples, "; "), "no row was found")
		c.resharder.pending.addUrgent(c.replica.id)
	})
	return platform.Sleep(ctx, viewLifetime)
}

// sampleRows returns the first rows of the log, followed by those of the state's first page.
func (c *bucketCopy) sampleRows(ctx context.Context) (rows [][]byte, err error) {
	r := c.replica
	var records []CopyRecord
	isTrimmed := false
	err = c.withLog(ctx, func() (err error) {
		isTrimmed = r.log.start > 0
		if committed := r.highWatermark(); r.log.start < committed {
			records, err = r.log.readRecords(r.log.start, committed, c.resharder.cfg.MaxCopyBytes)
		}
		return err
	})
	if err != nil {
		return nil, err
	}

	for _, r := range records {
		if len(r.Row) > 0 {
			rows = append(rows, r.Row)
		}
	}
	if !isTrimmed {
		return rows, nil
	}

	hasPage := false
	err = c.resharder.copier().ReadState(ctx, c.source, nil, func(page StatePage) error {
		rows = append(rows, page.Rows...)
		hasPage = true
		return errEnoughSamples
	})
	if hasPage {
		return rows, nil
	}
	return rows, err
}

// describeKey returns the values of a row's bucket key with their names.
func describeKey(t *catalog.Table, row []routing.Value) string {
	var values []string
	for i, column := range t.Schemas[len(t.Schemas)-1].Columns {
		if !slices.Contains(t.BucketKeys, column.Name) {
			continue
		}

		value := "missing"
		if i < len(row) {
			value = row[i].GoString()
		}
		values = append(values, column.Name+"="+value)
	}

	text := strings.Join(values, ",")
	if len(text) > maxSampleBytes {
		text = text[:maxSampleBytes] + "..."
	}
	return strings.ToValidUTF8(text, "")
}
