package api

import "github.com/stavedb/stave/internal/base/bearer"

// NewToken creates a token for a principal. It returns the token string, which clients use to
// authenticate, and the token's hash. The cluster stores only the hash. See catalog.AddToken.
func NewToken(principal string) (text string, hash []byte) { return bearer.NewToken(principal) }
