package kv

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/stavedb/stave/catalog"
)

// Found summarizes the data that CheckDir found.
type Found struct {
	Partitions int
	Buckets    int
	Rows       int
	Records    int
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

	c := checker{homes: map[string]map[string]string{}, writers: map[catalog.ServerID]bool{}}
	for _, path := range files {
		c.checkFile(path)
	}

	c.found.Partitions = len(c.homes)
	for _, home := range c.homes {
		c.found.Rows += len(home)
	}
	c.found.Writers = slices.Sorted(maps.Keys(c.writers))
	return c.found, errors.Join(c.errs...)
}

// checker accumulates the results of CheckDir.
type checker struct {
	found   Found
	homes   map[string]map[string]string // partition directory -> key -> bucket
	writers map[catalog.ServerID]bool
	errs    []error
}

func (c *checker) failf(format string, args ...any) {
	c.errs = append(c.errs, fmt.Errorf(format, args...))
}

func (c *checker) checkFile(path string) {
	data, err := os.ReadFile(path)
	if err != nil {
		c.errs = append(c.errs, err)
		return
	}

	partition := filepath.Dir(path)
	bucket := strings.TrimSuffix(filepath.Base(path), ".log")
	if _, err := strconv.ParseInt(bucket, 10, 32); err != nil {
		c.failf("%s is not a bucket file", path)
		return
	}
	c.found.Buckets++

	home := c.homes[partition]
	if home == nil {
		home = map[string]string{}
		c.homes[partition] = home
	}

	var last row
	for {
		size, key, next := decodeRecord(data)
		if size == 0 {
			return
		}
		data = data[size:]
		c.found.Records++
		c.writers[next.server] = true

		c.checkSuccession(path, last, next)
		last = next

		if other, ok := home[key]; ok && other != bucket {
			c.failf("%s: key %x is in bucket %s and in bucket %s", partition, key, other, bucket)
		}
		home[key] = bucket
	}
}

// checkSuccession checks that two consecutive records do not come from concurrent writers. For the
// first record, last is the zero value.
func (c *checker) checkSuccession(path string, last, next row) {
	if next.epoch < last.epoch {
		c.failf("%s: leader epoch %d of server %d follows epoch %d of server %d",
			path, next.epoch, next.server, last.epoch, last.server)
	}

	sameEpoch := last.value != nil && next.epoch == last.epoch
	if sameEpoch && next.server != last.server {
		c.failf("%s: servers %d and %d both wrote in leader epoch %d", path, last.server, next.server, next.epoch)
	}
}
