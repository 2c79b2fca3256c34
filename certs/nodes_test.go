package certs

import (
	"crypto/x509"
	"strings"
	"testing"

	"github.com/stavedb/stave/internal/base/tlscreds"
)

func TestNodesOf_DNSNames(t *testing.T) {
	for name, want := range map[string]string{
		"n1.node.stave.invalid":             "n1",
		"n1.node.stave.invalid.example.com": "",
		"n1-node.stave.invalid":             "",
		"node.stave.invalid":                "",
		"*.node.stave.invalid":              "an error",
		".node.stave.invalid":               "an error",
	} {
		nodes, err := tlscreds.NodesOf(&x509.Certificate{DNSNames: []string{"localhost", name}})
		got := strings.Join(nodes, ",")
		if err != nil {
			got = "an error"
		}
		if got != want {
			t.Errorf("%s identifies %q, want %q", name, got, want)
		}
	}
}

func TestIssue_RejectsIdentityAsAddress(t *testing.T) {
	_, err := Issue{}.Node("n1", []string{"n2.node.stave.invalid"})
	if err == nil || !strings.Contains(err.Error(), "reserved") {
		t.Errorf("Node() = %v, want an error about the reserved name", err)
	}
}

// The connections of a node outlive its certificate, so a client must not pass for one.
func TestIsNode_MalformedName(t *testing.T) {
	if tlscreds.IsNode(&x509.Certificate{DNSNames: []string{"*.node.stave.invalid"}}) {
		t.Error("IsNode() = true, want false")
	}
}
