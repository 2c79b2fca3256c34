// Package rowhash lets package state cache a hash in the rows of package catalog, without adding
// to the API of either package.
package rowhash

// Cache is embedded in a row, through an unexported alias.
type Cache struct{ sum uint64 }

func (c *Cache) slot() *uint64 { return &c.sum }

// Row is a pointer to a struct that embeds Cache.
type Row interface{ slot() *uint64 }

// Of returns the location of a row's cached hash.
func Of(r Row) *uint64 { return r.slot() }
