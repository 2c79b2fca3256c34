package zookeeper_test

import (
	"testing"
	"time"

	zk "github.com/stavedb/stave/internal/testing/testzk"
)

func TestAudit_RecordsTenFailuresPerSecond(t *testing.T) {
	inSecured(t, true, func(s *secured) {
		for range 2 {
			for range 30 {
				s.connect("n1").want(authRequired, create("/a"))
			}
			equal(t, "audited failures", len(s.records()), 10)
			s.as("app")
			equal(t, "audit records", s.records(), []string{"[sasl:app] authenticate : OK"})
			time.Sleep(time.Second)
		}
	})
}
