package client

import (
	"context"

	"github.com/stavedb/stave/catalog"
)

// The methods in this file are shortcuts for Do, and have its guarantees and errors. Use Do for options
// such as conditions and comments.

// CreateDatabase creates a database unless it exists.
func (c *Client) CreateDatabase(ctx context.Context, name string) error {
	_, err := c.Do(ctx, catalog.CreateDatabase{Name: name, IfNotExists: true})
	return err
}

// Put sets a key and returns the revision of the write. value must not be changed before Put returns.
func (c *Client) Put(ctx context.Context, key string, value []byte) (catalog.Revision, error) {
	res, err := c.Do(ctx, catalog.PutKV{Key: key, Value: value})
	return res.Revision, err
}
