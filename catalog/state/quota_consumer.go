package state

import (
	"fmt"
	"strings"

	"github.com/stavedb/stave/catalog/internal/tree"
)

// Consumer is a part of the state, such as `database shop`, and its size in bytes.
type Consumer struct {
	Name string
	Size int64
}

func (c *Consumer) keepLarger(size int64, format, name string) {
	if size > c.Size {
		*c = Consumer{Name: fmt.Sprintf(format, name), Size: size}
	}
}

// LargestConsumer returns what uses the largest part of the quota: a database, the keys that are
// equal up to their first slash, the znodes, the tablet servers or the counters. It scans all keys.
func (s *State) LargestConsumer() (c Consumer) {
	for name, size := range tree.All(&s.usage.databases) {
		c.keepLarger(size, "database %s", name)
	}

	var prefix string
	var size, keys, counters int64
	for row := range tree.Values(&s.kv) {
		end := strings.IndexByte(row.Key[1:], '/') + 2 // a leading slash does not count
		if end == 1 {
			keys += sizeOf(row)
		} else if row.Key[:end] == prefix {
			size += sizeOf(row)
		} else {
			c.keepLarger(size, "keys with the prefix %.64q", prefix)
			prefix = row.Key[:end]
			size = sizeOf(row)
		}
	}

	c.keepLarger(size, "keys with the prefix %.64q", prefix)
	for row := range tree.Values(&s.counters) {
		counters += sizeOf(row)
	}

	c.keepLarger(keys, "%s", "keys without a slash")
	c.keepLarger(counters, "%s", "counters")
	c.keepLarger(s.usage.Znodes, "%s", "znodes")
	c.keepLarger(s.usage.pools[serverReserve].total, "%s", "tablet servers")
	return c
}

// LargestZnodes returns the largest subtree below the root. It continues with that subtree's
// largest child while the child has more than half of its size, for up to three levels. It scans
// all znodes.
func (s *State) LargestZnodes() (c Consumer) {
	path := "/"
	for range 3 {
		var largest string
		var most int64
		for child := range s.ZnodeChildren(path, "") {
			size := sizeOf(child)
			if child.Children > 0 {
				for z := range s.ZnodeSubtree(child.Path, "") {
					size += sizeOf(z)
				}
			}
			if size > most {
				largest = child.Path
				most = size
			}
		}

		if most <= c.Size/2 {
			break
		}
		path = largest
		c = Consumer{Name: fmt.Sprintf("subtree %.128q", largest), Size: most}
	}
	return c
}
