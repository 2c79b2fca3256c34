package tabletserver

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/stavedb/stave/catalog"
)

// claimsDirectory is where tablet.ClaimDirectory keeps its records, next to the partitions.
const claimsDirectory = "claims"

// SharedStats summarizes the files that CheckShared has read.
type SharedStats struct {
	Partitions, Buckets, Rows, Records int
	// Writers lists the servers that wrote records, in ascending order.
	Writers []catalog.ServerID
}

// CheckShared reads every bucket in a Config.SharedDir, which may be in use. It checks what must
// hold regardless of server failures and stale routes:
//
//   - A bucket has one writer at a time: the leader epochs of its records never decrease, and only
//     one server wrote in each epoch.
//   - A key is in only one bucket of its partition.
//
// The error has the first violation in each partition.
func CheckShared(dir string) (SharedStats, error) {
	partitions, err := os.ReadDir(dir)
	if err != nil {
		return SharedStats{}, err
	}

	partitions = slices.DeleteFunc(partitions, func(e os.DirEntry) bool { return e.Name() == claimsDirectory })
	stats := SharedStats{Partitions: len(partitions)}
	var errs []error
	for _, partition := range partitions {
		if err := checkPartition(filepath.Join(dir, partition.Name()), &stats); err != nil {
			errs = append(errs, fmt.Errorf("partition %s: %w", partition.Name(), err))
		}
	}

	slices.Sort(stats.Writers)
	return stats, errors.Join(errs...)
}

func checkPartition(dir string, stats *SharedStats) error {
	files, err := os.ReadDir(dir)
	if err != nil {
		return err
	}

	homes := map[string]string{} // the bucket of each key
	for _, file := range files {
		bucket := file.Name()
		records, err := readRecords(filepath.Join(dir, bucket))
		if err != nil {
			return fmt.Errorf("bucket %s: %w", bucket, err)
		}
		if err := checkOneWriter(records); err != nil {
			return fmt.Errorf("bucket %s: %w", bucket, err)
		}

		for _, record := range records {
			if home, ok := homes[record.Key]; ok && home != bucket {
				return fmt.Errorf("key %s is in bucket %s and in bucket %s", record.Key, home, bucket)
			}
			homes[record.Key] = bucket

			if !slices.Contains(stats.Writers, record.Server) {
				stats.Writers = append(stats.Writers, record.Server)
			}
		}
		stats.Records += len(records)
	}

	stats.Buckets += len(files)
	stats.Rows += len(homes)
	return nil
}

func readRecords(path string) ([]sharedRecord, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return decodeRecords(trimPartialLine(text))
}

func checkOneWriter(records []sharedRecord) error {
	for i := 1; i < len(records); i++ {
		last := records[i-1]
		next := records[i]
		if next.Epoch < last.Epoch {
			return fmt.Errorf("leader epoch %d of server %d follows epoch %d of server %d",
				next.Epoch, next.Server, last.Epoch, last.Server)
		}
		if next.Epoch == last.Epoch && next.Server != last.Server {
			return fmt.Errorf("servers %d and %d both wrote in leader epoch %d", last.Server, next.Server, next.Epoch)
		}
	}
	return nil
}
