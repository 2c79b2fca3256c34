package raftnode

import (
	"strings"
	"testing"
)

// An address that other nodes cannot connect to is rejected, and the error gives the valid range.
func TestCheckAdvertised(t *testing.T) {
	for addr, want := range map[string]string{
		"h:1": "", "h:65535": "", "[::1]:7001": "", "h:http": "",
		"h": "missing port", ":7001": "must include a host and a port", "h:0": "must include a host and a port",
		"h:00": "between 1 and 65535", "h:65536": "between 1 and 65535",
		"h:99999999999999999999": "between 1 and 65535", "0.0.0.0:1": "wildcard", "[::]:1": "wildcard",
	} {
		err := checkAdvertised("raft address", addr)
		explained := err != nil && strings.Contains(err.Error(), want) && strings.Contains(err.Error(), addr)
		wrongMessage := err != nil && !explained
		if (err == nil) != (want == "") || wrongMessage {
			t.Errorf("checkAdvertised(%s) = %v, want an error containing %q", addr, err, want)
		}
	}
}
