package tablet

import (
	"fmt"
	"testing"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
	"github.com/stavedb/stave/internal/testing/testkit"
)

func TestStatus_IsSentOnceForEachChange(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		commands := func() []catalog.Command {
			pass(defaultTTL)
			return s.script.takeCommands()
		}
		s.wg.Go(func() { s.reportStatus(s.ctx, s.reg) })
		wantEqual(t, "commands of a healthy server", commands(), nil)

		s.script.reject(errInjected)
		s.warn(topicSeal, "problem")
		want := syscmd.ReportServer{Server: 1, Incarnation: 1, Warnings: []string{"problem"}}
		wantEqual(t, "commands with a retry", commands(), []catalog.Command{want, want})

		s.warnOf(topicSeal, "problem", nil)
		want.Warnings = nil
		wantEqual(t, "commands after the recovery", commands(), []catalog.Command{want})

		testkit.NoError(t, s.checkpoints.checkpoint(nil))
		want.Checkpoint = 1
		wantEqual(t, "commands after a checkpoint", commands(), []catalog.Command{want})
	})
}

func TestStatus_ListsServerWarningsFirst(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.warn(topicSeal, "y")
		s.warn(topicStall, "z")
		want := []string{"y", "z"}
		for i := range syscmd.MaxWarnings - len(want) {
			text := fmt.Sprintf("a%03d", i)
			s.warn(i, text)
			want = append(want, text)
		}
		wantEqual(t, "warnings at the limit", s.warnings.list(), want)

		s.warn(testBucket, "b")
		want[len(want)-1] = "there are problems with 2 more replicas; see the server's log"
		wantEqual(t, "warnings above the limit", s.warnings.list(), want)
	})
}

func TestMetrics_DescribeReplicas(t *testing.T) {
	isolate(t, Config{}, func(t *testing.T, s *isolated) {
		s.setLeaseValidity(time.Minute)
		s.leadInSync()
		want := Metrics{LeaseRemaining: time.Minute, Replicas: 1, Leaders: 1}
		wantEqual(t, "metrics of an idle leader", s.Metrics(), want)

		s.startAppend(3)
		s.acknowledgeUpTo(2, 1)
		s.acknowledgeUpTo(3, 2)
		pass(time.Second)
		s.activation.State.ISR = serverIDs{1}
		s.deliver()
		want = Metrics{
			LeaseRemaining: time.Minute - time.Second, Replicas: 1, Leaders: 1, UnderReplicated: 1, UnderMinISR: 1,
			MaxLagRecords: 2, MaxLagTime: time.Second, ISRShrinks: 2,
		}
		wantEqual(t, "metrics of a leader without followers", s.Metrics(), want)
	})
}
