package kv

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sort"
	"strconv"
	"strings"

	"github.com/stavedb/stave/catalog"
)

// Found summarizes the data that CheckDir found.
type Found struct {
	Partitions, Buckets, Rows, Records int
	// Writers lists the servers that wrote records, in ascending order.
	Writers []catalog.ServerID
}

// CheckDir reads every bucket in a directory and checks the invariants that must hold regardless of
// server failures and stale routes:
//
//   - A bucket has one writer at a time: the leader epochs of its records never decrease, and only
//     one server wrote in each epoch.
//   - A key is in only one bucket of its partition.
//
// The error joins all violations. The directory can be in use; an incomplete record at the end of a
// file is ignored.
func CheckDir(dir string) (Found, error) {
	files, err := glob(dir, "*/*/*.log")
	if err != nil {
		return Found{}, err
	}

	var found Found
	var errs []error
	homes := map[string]map[string]string{} // partition directory -> key -> bucket
	writers := map[catalog.ServerID]bool{}
	for _, path := range files {
		raw, err := os.ReadFile(path)
		if err != nil {
			errs = append(errs, err)
			continue
		}

		part := filepath.Dir(path)
		bucket := strings.TrimSuffix(filepath.Base(path), ".log")
		if _, err := strconv.ParseInt(bucket, 10, 32); err != nil {
			errs = append(errs, fmt.Errorf("%s is not a bucket file", path))
			continue
		}

		home := homes[part]
		if home == nil {
			home = map[string]string{}
			homes[part] = home
		}

		found.Buckets++
		var last row
		for n := 0; ; {
			size, key, r := decodeRecord(raw[n:])
			if size == 0 {
				break
			}

			n += size
			found.Records++
			writers[r.server] = true
			if r.epoch < last.epoch {
				errs = append(errs, fmt.Errorf("%s: leader epoch %d of server %d follows epoch %d of server %d", path, r.epoch,
					r.server, last.epoch, last.server))
			}
			if last.value != nil && r.epoch == last.epoch && r.server != last.server {
				errs = append(errs, fmt.Errorf("%s: servers %d and %d both wrote in leader epoch %d", path,
					last.server, r.server, r.epoch))
			}

			last = r
			if other, ok := home[key]; ok && other != bucket {
				errs = append(errs, fmt.Errorf("%s: key %x is in bucket %s and in bucket %s", part, key, other, bucket))
			}
			home[key] = bucket
		}
	}

	found.Partitions = len(homes)
	for _, home := range homes {
		found.Rows += len(home)
	}

	for id := range writers {
		found.Writers = append(found.Writers, id)
	}

	sort.Slice(found.Writers, func(i, j int) bool { return found.Writers[i] < found.Writers[j] })
	return found, errors.Join(errs...)
}
