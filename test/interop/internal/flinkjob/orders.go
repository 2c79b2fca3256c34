package flinkjob

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

const (
	// Keys is the number of keys in each partition.
	Keys = 60
	// filesPerRound is larger than the job's parallelism, so that several subtasks read each partition.
	filesPerRound = 6
)

type key struct {
	Partition string `json:"dt"`
	ID        int    `json:"id"`
}

// order is a row of the table. Each input row has a payment of 1, and Paimon sums the payments for
// each key. A row that is lost or committed twice therefore changes the result, even if a later row
// has the same key.
type order struct {
	key
	Version int    `json:"version"`
	Status  string `json:"status"`
	Paid    int    `json:"paid"`
}

// Orders writes input files, and records what the table must contain as a result.
type Orders struct {
	dir    string
	files  int
	rows   int
	latest map[key]order
}

// Rows returns the number of rows that have been written.
func (o *Orders) Rows() int { return o.rows }

// Write inserts or updates every key of the given partitions.
func (o *Orders) Write(partitions ...string) error {
	for range filesPerRound {
		if err := o.writeFile(partitions); err != nil {
			return err
		}
	}
	return nil
}

// WriteDuring updates the given partitions continuously while the action runs, and once more
// afterward. The action must not use o.
func (o *Orders) WriteDuring(ctx context.Context, action func() error, partitions ...string) error {
	ctx, stop := context.WithCancel(ctx)
	written := make(chan error)
	go func() {
		tick := time.NewTicker(200 * time.Millisecond)
		defer tick.Stop()
		var err error
		for err == nil && ctx.Err() == nil {
			err = o.writeFile(partitions)
			<-tick.C
		}
		written <- err
	}()

	err := action()
	stop()
	writeErr := <-written
	if err := errors.Join(err, writeErr); err != nil {
		return err
	}
	return o.Write(partitions...)
}

// Clear deletes the input files, so that a job that starts without a savepoint does not process
// them again.
func (o *Orders) Clear() error {
	if err := os.RemoveAll(o.dir); err != nil {
		return err
	}
	return os.Mkdir(o.dir, 0o755)
}

func (o *Orders) writeFile(partitions []string) error {
	o.files++
	var content []byte
	for _, partition := range partitions {
		for id := o.files % filesPerRound; id < Keys; id += filesPerRound {
			k := key{Partition: partition, ID: id}
			row := order{key: k, Version: o.files, Status: fmt.Sprint("status-", o.files), Paid: o.latest[k].Paid + 1}
			o.latest[k] = row
			o.rows++
			content = fmt.Appendf(content, "%s,%d,%d,%s,1\n", partition, id, row.Version, row.Status)
		}
	}

	// Flink ignores a file whose name starts with a dot, so it never reads a partial file.
	hidden := filepath.Join(o.dir, ".partial")
	if err := os.WriteFile(hidden, content, 0o644); err != nil {
		return err
	}
	return os.Rename(hidden, filepath.Join(o.dir, fmt.Sprint(o.files, ".csv")))
}
