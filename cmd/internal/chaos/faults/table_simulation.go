package faults

import (
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/simulation"
	"github.com/stavedb/stave/internal/testing/testdisk"
)

// simulationFaults need a simulation.
var simulationFaults = []*Fault{
	// Machines of a simulation
	{
		Name: "replace",
		Help: "Replaces a machine by the documented procedure, under the same node ID or a new one, while other " +
			"faults continue.",
		Needs:  features{cluster.Simulation},
		weight: weights{onNodes: 9},
		do:     simulated((*simulation.Simulation).ReplaceMachine),
	},
	{
		Name: "lost",
		Help: "Loses a machine for good. Another one joins, and the leader removes the lost member " +
			"automatically.",
		Needs:  features{cluster.Simulation},
		weight: weights{onNodes: 4},
		do:     simulated((*simulation.Simulation).LoseMachine),
	},
	{
		Name: "return",
		Help: "Starts replaced machines with their old directories, while members restart and the network is " +
			"split in two.",
		Needs:  features{cluster.Simulation},
		weight: weights{onNodes: 9},
		do:     simulated((*simulation.Simulation).ReturnReplaced),
	},
	{
		Name:   "renew",
		Help:   "Replaces every machine in turn, and then restarts all of them.",
		Needs:  features{cluster.Simulation},
		weight: weights{onNodes: 1},
		do:     simulated((*simulation.Simulation).RenewMachines),
	},
	{
		Name: "set-back",
		Help: "Starts a member from an older copy of its directory, after several starts that reach no other " +
			"member. It must be rejected, and is then replaced.",
		Needs:  features{cluster.Simulation},
		weight: weights{onNodes: 3},
		do:     simulated((*simulation.Simulation).SetBack),
	},
	{
		Name:   "address",
		Help:   "Restarts members at new addresses with their existing directories.",
		Needs:  features{cluster.Simulation},
		weight: weights{onNodes: 3},
		do:     simulated((*simulation.Simulation).ChangeAddresses),
	},
	{
		Name:   "dns-move",
		Help:   "Restarts members with the same names at new IP addresses.",
		Needs:  features{cluster.Simulation},
		weight: weights{onNodes: 3},
		do:     simulated((*simulation.Simulation).ChangeIPs),
	},
	{
		Name: "wipe-founder",
		Help: "In a cluster that grew from one node, restarts that node with an empty directory. It must be " +
			"rejected.",
		Needs:  features{cluster.Simulation},
		weight: weights{onNodes: 3},
		do:     simulated((*simulation.Simulation).WipeFounder),
	},
	{
		Name:   "blank",
		Help:   "Empties the newest log segment of a member, which must then fail to start.",
		Needs:  features{cluster.Simulation},
		weight: weights{onNodes: 3},
		do:     simulated((*simulation.Simulation).BlankLog),
	},

	// Consensus in a simulation
	{
		Name: "degraded",
		Help: "Leaves a bare majority with slow disks or narrow links, and one member far behind. Each member " +
			"must serve a write and a read within a minute.",
		Needs:  features{cluster.Simulation},
		weight: weights{onNodes: 5},
		do:     simulated((*simulation.Simulation).Degrade),
	},
	{
		Name:   "restore-cut",
		Help:   "Isolates the leader at a random step of a restore.",
		Needs:  features{cluster.Simulation},
		weight: weights{onNodes: 4},
		do:     simulated((*simulation.Simulation).IsolateDuringRestore),
	},
	{
		Name:   "install",
		Help:   "Loses the response to the first append after a snapshot installation.",
		Needs:  features{cluster.Simulation},
		weight: weights{onNodes: 5},
		do:     simulated((*simulation.Simulation).LoseAckAfterInstall),
	},
	{
		Name: "stuck-leader",
		Help: "Leaves three of five nodes healthy, but the leader cannot reach a quorum of healthy ones. A " +
			"write must succeed.",
		Needs:  features{cluster.Simulation, cluster.FiveNodes},
		weight: weights{onNodes: 4},
		do:     simulated((*simulation.Simulation).StallLeaderQuorum),
	},
	{
		Name:   "stranded-leader",
		Help:   "Lets the leader reach only a non-voter, and makes it slow to step down.",
		Needs:  features{cluster.Simulation},
		weight: weights{onNodes: 3},
		do:     simulated((*simulation.Simulation).StrandLeader),
	},

	// Trials of a simulation
	{
		Name:   "sick-silent",
		Help:   "Runs a trial in which the nodes are silent. This is the baseline.",
		Needs:  features{cluster.Simulation},
		params: []param{minority},
		weight: weights{asTrial: 1},
		do:     trySilence,
	},
	{
		Name:   "sick-disk",
		Help:   "Runs a trial in which the nodes' disks are full or hung.",
		Needs:  features{cluster.Simulation},
		params: []param{minority, choice(string(testdisk.Full), string(testdisk.Stalled))},
		weight: weights{asTrial: 3},
		do:     tryFailedDisk,
	},
	{
		Name:   "sick-sync",
		Help:   "Runs a trial in which each fsync takes the nodes longer.",
		Needs:  features{cluster.Simulation},
		params: []param{minority, duration("DELAY", 100*time.Millisecond, 5*time.Second)},
		weight: weights{asTrial: 3},
		do:     trySlowDisk,
	},
	{
		Name:   "sick-apply",
		Help:   "Runs a trial in which each command takes the nodes longer.",
		Needs:  features{cluster.Simulation},
		params: []param{minority, duration("DELAY", 5*time.Millisecond, 30*time.Second)},
		weight: weights{asTrial: 3},
		do:     trySlowApply,
	},
	{
		Name: "sick-link",
		Help: "Runs a trial in which the nodes' links to the others, and optionally to the clients, have little " +
			"bandwidth.",
		Needs:  features{cluster.Simulation},
		params: []param{option("-clients", 0.5), minority, rate(simulation.MinBandwidth, 4e6)},
		weight: weights{asTrial: 2},
		do:     tryNarrowLinks,
	},
	{
		Name:  "sick-stalls",
		Help:  "Runs a trial in which the nodes are unreachable again and again.",
		Needs: features{cluster.Simulation},
		params: []param{
			minority,
			duration("STALL", 300*time.Millisecond, 4*time.Second),
			duration("GAP", 20*time.Millisecond, time.Second),
		},
		weight: weights{asTrial: 3},
		do:     tryStalls,
	},
	{
		Name:  "client-stalls",
		Help:  "Runs a trial in which the responses of all nodes stall again and again.",
		Needs: features{cluster.Simulation},
		params: []param{
			duration("STALL", time.Second, 2*time.Second),
			duration("GAP", 300*time.Millisecond, time.Second),
		},
		weight: weights{asTrial: 1},
		do:     tryClientStalls,
	},
	{
		Name:   "slow-client",
		Help:   "Runs a trial in which a client on a link of 1 Mbit/s writes and reads a large value.",
		Needs:  features{cluster.Simulation},
		params: []param{number("KIB", 100, 500), duration("RTT", 10*time.Millisecond, simulation.MaxRoundTrip)},
		weight: weights{asTrial: 1},
		do:     trySlowClient,
	},
	{
		Name: "burst",
		Help: "Runs a trial in which callers with short timeouts overload the nodes, or the 1 Mbit/s link of a " +
			"distant client.",
		Needs: features{cluster.Simulation},
		params: []param{
			choice(simulation.BurstClients...),
			number("CALLERS", 30, 60),
			duration("TIMEOUT", 200*time.Millisecond, 500*time.Millisecond),
			duration("DURATION", 4*time.Second, 15*time.Second),
		},
		weight: weights{asTrial: 2},
		do:     tryBurst,
	},

	// Mistakes of a simulation's operator
	{
		Name:   "mistake-copy",
		Help:   "Copies of directories start on other machines, while the originals run or restart.",
		Needs:  features{cluster.Simulation},
		weight: weights{asMistake: 4},
		do:     mistake((*simulation.Simulation).StartCopies),
	},
	{
		Name:   "mistake-swap",
		Help:   "Two directories are swapped.",
		Needs:  features{cluster.Simulation},
		weight: weights{asMistake: 2},
		do:     mistake((*simulation.Simulation).SwapDirectories),
	},
	{
		Name:   "mistake-rollback",
		Help:   "Up to all but one directory are rolled back to copies of the running nodes.",
		Needs:  features{cluster.Simulation},
		weight: weights{asMistake: 3},
		do:     mistake((*simulation.Simulation).RollBackRunning),
	},
	{
		Name: "mistake-neighbor",
		Help: "The snapshot, node, directory and settings of a second cluster are mixed up with the first " +
			"one's.",
		Needs:  features{cluster.Simulation},
		weight: weights{asMistake: 3},
		do:     mistake((*simulation.Simulation).ConfuseClusters),
	},
	{
		Name:   "mistake-volumes",
		Help:   "Some or all nodes start with empty directories.",
		Needs:  features{cluster.Simulation},
		weight: weights{asMistake: 2},
		do:     mistake((*simulation.Simulation).DetachVolumes),
	},
	{
		Name:   "mistake-flags",
		Help:   "Nodes keep `--await-restore` and an outdated `--initial-operator`.",
		Needs:  features{cluster.Simulation},
		weight: weights{asMistake: 2},
		do:     mistake((*simulation.Simulation).KeepStaleFlags),
	},
	{
		Name:   "mistake-steps",
		Help:   "Each step of a membership change and a restore is interrupted, and then run twice.",
		Needs:  features{cluster.Simulation},
		weight: weights{asMistake: 3},
		do:     mistake((*simulation.Simulation).RepeatSteps),
	},
}
