package machines

import (
	"testing"

	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestMain(m *testing.M) {
	testkit.SpeedUp()
	m.Run()
}
