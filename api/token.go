package api

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"strings"
	"unicode/utf8"
)

// Sizes of a token's secret, and of a whole token.
const (
	secretBytes   = 32
	maxTokenBytes = 1024
)

// ErrToken is returned for a text that is not a token. It never contains the text.
var ErrToken = errors.New("malformed token")

// NewToken creates a token for a principal. Callers authenticate with text; the cluster
// stores hash, see catalog.AddToken.
func NewToken(principal string) (text string, hash []byte) {
	secret := make([]byte, secretBytes)
	_, _ = rand.Read(secret) // it never returns an error
	sum := sha256.Sum256(secret)
	return encodeToken(principal, secret), sum[:]
}

func encodeToken(principal string, secret []byte) string {
	e := base64.RawURLEncoding
	return e.EncodeToString([]byte(principal)) + "." + e.EncodeToString(secret)
}

// ParseToken returns the principal that a token names, and the hash of its secret. The
// token is valid only if the cluster has that hash for that principal. The error is
// ErrToken.
func ParseToken(text string) (principal string, hash []byte, err error) {
	name, secret, ok := strings.Cut(text, ".")
	if !ok || len(text) > maxTokenBytes {
		return "", nil, ErrToken
	}
	e := base64.RawURLEncoding.Strict()
	who, err1 := e.DecodeString(name)
	what, err2 := e.DecodeString(secret)
	if err1 != nil || err2 != nil || len(who) == 0 || !utf8.Valid(who) || len(what) != secretBytes || encodeToken(string(who), what) != text {
		return "", nil, ErrToken
	}
	sum := sha256.Sum256(what)
	return string(who), sum[:], nil
}
