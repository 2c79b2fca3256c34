package faults

import (
	"slices"
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/simulation"
	"github.com/stavedb/stave/internal/testing/testdisk"
)

// Table lists all faults.
var Table = slices.Concat(nodeFaults, rowFaults, simulationFaults)

// nodeFaults affect processes, networks and disks.
var nodeFaults = []*Fault{
	// Processes
	{
		Name:   "start",
		Help:   "Starts the hosts, without waiting for them.",
		params: []param{stoppedHosts},
		weight: weights{onNodes: 2, onTablets: 6},
		do:     onHosts((*cluster.Cluster).Start),
	},
	{
		Name:   "stop",
		Help:   "Shuts the hosts down gracefully.",
		params: []param{oneVictim},
		weight: weights{onNodes: 1, onTablets: 3},
		do:     stop,
	},
	{
		Name: "kill",
		Help: "Kills the hosts. On `sim`, they lose the writes that they have not synced, except for tablet " +
			"servers with `nosync`.",
		params: []param{victims},
		weight: weights{onNodes: 6, onTablets: 2},
		do:     onHosts((*cluster.Cluster).Kill),
	},
	{
		Name:   "kill-process",
		Help:   "Kills the tablet servers, which keep their unsynced writes on every backend.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{anyTablet},
		weight: weights{onTablets: 2},
		do:     onHosts((*cluster.Cluster).KillProcess),
	},
	{
		Name:   "restart",
		Help:   "Kills the hosts, and starts them at once.",
		params: []param{victims},
		weight: weights{onNodes: 5, onTablets: 1},
		do:     onHosts(restart),
	},
	{
		Name:   "restart-twice",
		Help:   "Restarts the hosts, and again after 500 ms.",
		params: []param{oneVictim},
		weight: weights{onNodes: 1},
		do:     restartTwice,
	},
	{
		Name: "power-loss",
		Help: "Kills the hosts, and discards their unsynced writes. For tablet servers, it works on every " +
			"backend, and also if they are down.",
		Needs:  features{cluster.PowerLoss},
		params: []param{victims},
		weight: weights{onNodes: 6},
		do:     onHosts((*cluster.Cluster).PowerLoss),
	},
	{
		Name:   "pause",
		Help:   "Suspends the hosts.",
		params: []param{oneVictim},
		weight: weights{onNodes: 3, onTablets: 2},
		do:     onHosts((*cluster.Cluster).Pause),
	},
	{
		Name:   "resume",
		Help:   "Undoes `pause`.",
		params: []param{oneVictim},
		do:     onHosts((*cluster.Cluster).Resume),
	},
	{
		Name:   "pause-leaders",
		Help:   "Pauses three successive leaders, each until it has been replaced.",
		weight: weights{onNodes: 6},
		do:     pauseLeaders,
	},
	{
		Name:   "pause-in-turn",
		Help:   "Pauses one node after another for 700 ms.",
		weight: weights{onNodes: 1},
		do:     pauseInTurn,
	},

	// Network
	{
		Name:   "partition",
		Help:   "Partitions the hosts into groups. Clients still reach all of them.",
		Needs:  features{cluster.LinkFaults},
		params: []param{sides},
		weight: weights{onNodes: 4, onTablets: 3},
		do:     partition,
	},
	{
		Name: "isolate",
		Help: "Partitions the hosts from all nodes, and with `-clients` also from the clients and the tablet " +
			"servers.",
		Needs:  features{cluster.LinkFaults},
		params: []param{option("-clients", 0.25), oneVictim},
		weight: weights{onNodes: 5, onTablets: 2},
		do:     onEach(isolate),
	},
	{
		Name:   "reject",
		Help:   "Is like `isolate`, but the sender of each packet receives a TCP reset.",
		Needs:  features{cluster.Rejects},
		params: []param{oneVictim},
		weight: weights{onNodes: 1},
		do:     onEach(reject),
	},
	{
		Name:   "cut",
		Help:   "Blocks traffic in one direction. `client` is also a valid host.",
		Needs:  features{cluster.LinkFaults},
		params: []param{link},
		weight: weights{onNodes: 3},
		do:     cut,
	},
	{
		Name:   "one-way",
		Help:   "Blocks the traffic from, or to, all nodes.",
		Needs:  features{cluster.LinkFaults},
		params: []param{choice("inbound", "outbound"), oneVictim},
		weight: weights{onNodes: 3},
		do:     onEach(oneWay),
	},
	{
		Name:   "bridge",
		Help:   "Splits the other nodes into two halves that can both reach a given one.",
		Needs:  features{cluster.LinkFaults},
		params: []param{victimWithPeer},
		weight: weights{onNodes: 1},
		do:     onEach(bridge),
	},
	{
		Name:   "ring",
		Help:   "Lets every node reach a majority, but no two nodes the same one.",
		Needs:  features{cluster.FourNodes, cluster.LinkFaults},
		weight: weights{onNodes: 1},
		do:     ring,
	},
	{
		Name:   "flap",
		Help:   "Cuts and restores the links to the nodes in turn, each for the given time.",
		Needs:  features{cluster.LinkFaults},
		params: []param{oneVictim, duration("PERIOD", 200*time.Millisecond, time.Second)},
		weight: weights{onNodes: 1},
		do:     onEach(flap),
	},
	{
		Name:   "slow",
		Help:   "Delays all traffic of the hosts.",
		Needs:  features{cluster.LinkFaults},
		params: []param{victims, duration("DELAY", 5*time.Millisecond, 80*time.Millisecond)},
		weight: weights{onNodes: 2},
		do:     onEach(slow),
	},
	{
		Name:   "throttle",
		Help:   "Limits the bandwidth of the links to the nodes, for example to `500kbit`.",
		Needs:  features{cluster.RateLimits},
		params: []param{oneVictim, rate(10e3, 2e6)},
		weight: weights{onNodes: 1},
		do:     onEach(throttle),
	},
	{
		Name:  "narrow",
		Help:  "Gives the links to the other nodes a bandwidth, a round-trip time and a loss rate.",
		Needs: features{cluster.RateLimits},
		params: []param{
			victimNodes,
			rate(simulation.MinBandwidth, 25e6),
			duration("RTT", 10*time.Millisecond, simulation.MaxRoundTrip),
			lossRate(0, simulation.MaxLossPercent),
		},
		weight: weights{onNodes: 2},
		do:     onEach(narrow),
	},
	{
		Name:   "drop",
		Help:   "Loses packets on all links.",
		Needs:  features{cluster.LinkFaults},
		params: []param{lossRate(1, 20)},
		weight: weights{onNodes: 1},
		do:     drop,
	},
	{
		Name:   "reset",
		Help:   "Resets the connections of the hosts.",
		Needs:  features{cluster.Resets},
		params: []param{oneVictim},
		weight: weights{onNodes: 1},
		do:     onEach(reset),
	},
	{
		Name:   "reset-repeatedly",
		Help:   "Resets the connections of the hosts five times, 150 ms apart.",
		Needs:  features{cluster.Resets},
		params: []param{oneVictim},
		weight: weights{onNodes: 1},
		do:     resetRepeatedly,
	},
	{
		Name:   "lose-responses",
		Help:   "Lets the clients' requests through for a while, but discards the responses.",
		Needs:  features{cluster.Resets},
		params: []param{duration("DURATION", 300*time.Millisecond, 5*time.Second)},
		weight: weights{onNodes: 2},
		do:     loseResponses,
	},
	{
		Name:   "dns-slow",
		Help:   "Makes every lookup of the nodes take 5 s.",
		Needs:  features{cluster.DNSFaults},
		params: []param{option("-kill-leader", 0.5)},
		weight: weights{onNodes: 1},
		do:     breakDNS(cluster.DNSSlow),
	},
	{
		Name:   "dns-failing",
		Help:   "Makes every lookup of the nodes fail.",
		Needs:  features{cluster.DNSFaults},
		params: []param{option("-kill-leader", 0.5)},
		weight: weights{onNodes: 1},
		do:     breakDNS(cluster.DNSFailing),
	},
	{
		Name:   "dns-changing",
		Help:   "Makes the nodes' names resolve in turn to another node and to an address that never responds.",
		Needs:  features{cluster.DNSFaults},
		params: []param{option("-restart", 0.75), victimWithPeer},
		weight: weights{onNodes: 1},
		do:     onEach(misdirect),
	},
	{
		Name:   "heal",
		Help:   "Clears all faults. Hosts that are down stay down.",
		weight: weights{onNodes: 1, onTablets: 2},
		do:     heal,
	},

	// Disks and clocks
	{
		Name:   "disk-full",
		Help:   "Makes writes fail with ENOSPC, until the node stops.",
		Needs:  features{cluster.DiskFaults},
		params: []param{victimNodes},
		weight: weights{onNodes: 3},
		do:     setDisks(testdisk.Full),
	},
	{
		Name:   "disk-ro",
		Help:   "Makes writes fail with EROFS.",
		Needs:  features{cluster.DiskFaults},
		params: []param{victimNodes},
		weight: weights{onNodes: 1},
		do:     setDisks(testdisk.ReadOnly),
	},
	{
		Name:   "disk-stall",
		Help:   "Makes writes hang.",
		Needs:  features{cluster.DiskFaults},
		params: []param{victimNodes},
		weight: weights{onNodes: 2},
		do:     setDisks(testdisk.Stalled),
	},
	{
		Name:   "disk-freeze",
		Help:   "Freezes the node's file system if it has its own, and is otherwise like `disk-stall`.",
		Needs:  features{cluster.DiskFaults},
		params: []param{victimNodes},
		weight: weights{onNodes: 1},
		do:     setDisks(testdisk.Frozen),
	},
	{
		Name:   "disk-break",
		Help:   "Makes writes fail with EIO for a second, and then kills the nodes.",
		Needs:  features{cluster.DiskFaults},
		params: []param{victimNodes},
		weight: weights{onNodes: 1},
		do:     breakDisks,
	},
	{
		Name:   "disk-heal",
		Help:   "Undoes `disk-full`, `disk-ro`, `disk-stall` and `disk-freeze`.",
		Needs:  features{cluster.DiskFaults},
		params: []param{victimNodes},
		do:     setDisks(testdisk.Healthy),
	},
	{
		Name:   "slow-disk",
		Help:   "Makes each fsync take longer, also after a restart.",
		Needs:  features{cluster.SlowDisks},
		params: []param{victimNodes, duration("DELAY", 10*time.Millisecond, simulation.MaxSyncTime)},
		weight: weights{onNodes: 3},
		do:     slowDisks,
	},
	{
		Name:   "clock-jump",
		Help:   "Shifts the wall clocks, for example by `-1h`.",
		Needs:  features{cluster.ClockJumps},
		params: []param{victimNodes, offset},
		weight: weights{onNodes: 1},
		do:     jumpClocks,
	},

	// Operations
	{
		Name:    "transfer",
		Help:    "Transfers the leadership.",
		weight:  weights{onNodes: 1},
		mayFail: true,
		do:      transfer,
	},
	{
		Name:    "change-members",
		Help:    "Adds the spares as voters, or removes them again. If that fails, `recover` completes it.",
		Needs:   features{cluster.SpareNodes},
		weight:  weights{onNodes: 4},
		mayFail: true,
		do:      changeMembers,
	},
	{
		Name:    "backup",
		Help:    "Saves a snapshot.",
		Needs:   features{cluster.Restores},
		weight:  weights{onNodes: 1, onTablets: 1},
		mayFail: true,
		do:      backUp,
	},
	{
		Name:    "restore",
		Help:    "Restores the snapshot of the last `backup`.",
		Needs:   features{cluster.Restores},
		weight:  weights{onNodes: 2, onTablets: 3},
		mayFail: true,
		do:      restore,
	},
}
