package rpc_test

import (
	"testing"

	"github.com/stavedb/stave/internal/testing/testdir"
)

func TestMain(m *testing.M) {
	testdir.InMemory()
	m.Run()
}
