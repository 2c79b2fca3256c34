package raftlog

import (
	"log"
	"os"
	"testing"
)

var stderr = os.Stderr // package testing changes os.Stderr under -json

// Importing this package does not change the standard logger.
func TestStandardLogger(t *testing.T) {
	if log.Writer() != stderr || log.Flags() != log.LstdFlags {
		t.Errorf("the standard logger writes to %T with flags %d, want Go's defaults", log.Writer(), log.Flags())
	}
}
