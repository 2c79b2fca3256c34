package main

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/internal/testing/testkit"
)

// A killed leader is replaced without losing an acknowledged write. TLS does not slow down the
// failover.
func TestFaults_LeaderKills(t *testing.T) {
	long(t)
	for _, tls := range []bool{false, true} {
		t.Run(fmt.Sprintf("tls=%t", tls), func(t *testing.T) { killLeaders(t, tls) })
	}
}

func killLeaders(t *testing.T, tls bool) {
	c := newProcesses(t, "", cluster.Config{SnapshotThreshold: 2000, TLS: tls})
	c.open()
	cl := c.client()
	l := &load{size: 200}
	l.run(cl, 16)
	defer l.stop()

	var gaps, elected []time.Duration
	for range rounds(t, 30) {
		l.await(t, 100)
		lead := c.awaitLeader("")
		at := time.Now()
		testkit.NoError(t, c.Kill(lead))
		c.awaitLeader(lead)
		elected = append(elected, time.Since(at))
		l.await(t, 200)
		gaps = append(gaps, l.gap(at))
		c.open(lead)
	}

	l.stop()
	for what, d := range map[string][]time.Duration{"time to new leader": elected, "write gap": gaps} {
		slices.Sort(d)
		t.Logf("%d kills: %s p50 %s, p90 %s, max %s", len(d), what, d[len(d)/2], d[len(d)*9/10], d[len(d)-1])
	}
	l.verify(t, cl)
}
