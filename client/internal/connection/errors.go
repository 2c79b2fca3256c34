package connection

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/stavedb/stave/catalog"
)

// Package client exports and documents these errors.
var (
	ErrClosed      = errors.New("the client is closed")
	ErrNoNode      = errors.New("no node is connected")
	ErrTLSRequired = errors.New("the node requires TLS, but this client has no certificate")
)

// errNotGRPC means that an endpoint is not an API address.
var errNotGRPC = errors.New("not a gRPC endpoint; use the node's API address, not its HTTP or Raft address")

// errRedial prevents gRPC from reconnecting automatically.
var errRedial = errors.New("the connection was closed")

// dialError reports that a connection to an address could not be established.
type dialError struct{ error }

func (e *dialError) Unwrap() error { return e.error }

// identifyError reports why the node at an address could not be identified.
type identifyError struct {
	addr string
	err  error
	// isMismatch is set if the peer has another protocol, or one side rejects the other's certificate.
	isMismatch bool
}

func (e *identifyError) Error() string { return fmt.Sprintf("connect to %s: %s", e.addr, e.err) }

func (e *identifyError) Unwrap() error { return e.err }

// unauthenticatedError reports that a node rejected the client's token.
type unauthenticatedError struct{ error }

func (*unauthenticatedError) Unwrap() error { return catalog.ErrAuthenticate }

// Failures has the reason why each address is not connected. It formats them on one line, and groups addresses that
// have the same error.
type Failures []error

func (p Failures) Error() string {
	var texts []string
	addrs := map[string][]string{}
	for _, err := range p {
		text := err.Error()
		if failed, ok := errors.AsType[*identifyError](err); ok {
			text = failed.err.Error()
			addrs[text] = append(addrs[text], failed.addr)
		}
		if !slices.Contains(texts, text) {
			texts = append(texts, text)
		}
	}

	for i, text := range texts {
		if at := addrs[text]; at != nil {
			texts[i] = fmt.Sprintf("connect to %s: %s", strings.Join(at, ", "), text)
		}
	}
	return strings.Join(texts, "; ")
}

func (p Failures) Unwrap() []error { return p }

// HasDialError reports whether an address did not accept a connection.
func (p Failures) HasDialError() bool {
	_, ok := errors.AsType[*dialError](p)
	return ok
}

// HasStartingNode reports whether a node accepted a connection, but did not respond as a member of a cluster.
func (p Failures) HasStartingNode() bool {
	return slices.ContainsFunc(p, func(err error) bool {
		failed, ok := errors.AsType[*identifyError](err)
		return ok && !failed.isMismatch
	})
}
