// Package certs issues certificates for the nodes and clients of a cluster, and builds the TLS
// configuration for each port.
//
// A certificate directory contains three PEM files, which have the same names as in a Kubernetes
// TLS secret:
//
//	ca.crt    one or more trusted CA certificates
//	tls.crt   the certificate of this node or client, and any intermediate certificates
//	tls.key   the certificate's private key
//
// The contents of a certificate determine its role:
//
//	         common name    URI SAN            extended key usage    DNS and IP SANs
//	node     n1             stave://node/n1    server and client     the node's addresses
//	client   alice          none               client                none
//
// The DNS SAN n1.node.stave.invalid is equivalent to the URI. Raft ports only accept certificates
// that identify a node, and a certificate may identify several. On the API and HTTP ports, the
// common name identifies the caller.
//
// Nodes verify each other by CA and node ID, so their addresses may change. Clients use standard
// TLS verification, by CA and address.
//
// This package is stable.
package certs
