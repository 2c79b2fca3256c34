package faults

import (
	"time"

	"github.com/stavedb/stave/cmd/internal/chaos/cluster"
	"github.com/stavedb/stave/cmd/internal/chaos/history"
	"github.com/stavedb/stave/internal/testing/tabletserver"
)

// rowFaults need tablet servers.
var rowFaults = []*Fault{
	// Tablet servers
	{
		Name:   "power-cycle",
		Help:   "Is like `power-loss`, but can start the servers again.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{option("-start", 0.75), unpoweredTablets},
		weight: weights{onTablets: 3},
		do:     thenStart((*cluster.Cluster).PowerLoss),
	},
	{
		Name: "blackout",
		Help: "Cuts the power of all servers, and starts some. With `nosync`, only the given one loses power, " +
			"and the others are killed.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{lossyTablet},
		weight: weights{onTablets: 3},
		do:     blackout,
	},
	{
		Name:   "wipe",
		Help:   "Kills the servers, and deletes their files.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{option("-start", 0.75), lossyTablets},
		weight: weights{onTablets: 4},
		do:     thenStart((*cluster.Cluster).Wipe),
	},
	{
		Name:   "copy-dir",
		Help:   "Copies the servers' files at one instant, like a volume snapshot. The servers may be running.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{allTablets},
		weight: weights{onTablets: 1},
		do:     onEach(copyDir),
	},
	{
		Name:   "restore-dir",
		Help:   "Kills the servers, and replaces their files with the last copy.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{option("-start", 0.75), lossyTablets},
		weight: weights{onTablets: 2},
		do:     thenStart(restoreDirs),
	},
	{
		Name: "old-copy-first",
		Help: "Takes all servers down, and starts two that lack the latest rows: one that was stopped earlier, " +
			"and the given one with an earlier copy of its files.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{lossyTablet},
		weight: weights{onTablets: 2},
		do:     returnOldCopyFirst,
	},
	{
		Name:   "stop-in-turn",
		Help:   "Stops one server after another, and starts some. `-wipe` wipes the given one in between.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{option("-wipe", 0.5), lossyTablet},
		weight: weights{onTablets: 2},
		do:     stopInTurn,
	},
	{
		Name:   "hung-disk",
		Help:   "Blocks every operation on a log, but does not affect the lease.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{anyTablet},
		weight: weights{onTablets: 2},
		do:     injectIntoTablets(tabletserver.HungDisk),
	},
	{
		Name:   "failing-disk",
		Help:   "Makes every operation on a log fail.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{lossyTablets},
		weight: weights{onTablets: 2},
		do:     injectIntoTablets(tabletserver.FailingDisk),
	},
	{
		Name:   "full-volume",
		Help:   "Fills the volumes of tablet servers to their reserve, so that they accept no rows as leaders.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{someOrAllTablets},
		weight: weights{onTablets: 2},
		do:     injectIntoTablets(tabletserver.FullVolume),
	},
	{
		Name:   "exhausted-volume",
		Help:   "Fills the volumes of tablet servers far beyond their reserve, so that they also stop following.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{someOrAllTablets},
		weight: weights{onTablets: 2},
		do:     injectIntoTablets(tabletserver.ExhaustedVolume),
	},
	{
		Name:   "unreadable-record",
		Help:   "Makes one record unreadable, until the replica is rebuilt.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{lossyTablets},
		weight: weights{onTablets: 2},
		do:     injectIntoTablets(tabletserver.UnreadableRecord),
	},
	{
		Name:   "inbound-firewall",
		Help:   "Holds back the requests of other tablet servers, but not the server's own.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{anyTablet},
		weight: weights{onTablets: 2},
		do:     injectIntoTablets(tabletserver.InboundFirewall),
	},
	{
		Name: "trimming",
		Help: "Trims the logs every 0.5 s. Trimmed rows become derived state, which clients still read and " +
			"followers must copy. The flag applies `slow-copy` to all servers.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{option("-slow-copy", 0.75), someTablets},
		weight: weights{onTablets: 4},
		do:     startTrimming,
	},
	{
		Name:   "slow-copy",
		Help:   "Makes copying a leader's state take 1.5 s.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{someTablets},
		do:     injectIntoTablets(tabletserver.SlowCopy),
	},
	{
		Name: "stalled-deletion",
		Help: "Blocks a deletion after it has removed the older half of the rows. Opening such a log fails the " +
			"run.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{someTablets},
		do:     injectIntoTablets(tabletserver.StalledDeletion),
	},
	{
		Name:    "move",
		Help:    "Starts moving a bucket to the given servers.",
		Needs:   features{cluster.ReplicatedRows},
		params:  []param{number("BUCKET", 0, history.RowBuckets-1), replicaSet},
		weight:  weights{onTablets: 4},
		mayFail: true,
		do:      moveBucket,
	},
	{
		Name: "undo-move",
		Help: "Moves a bucket away from a server, and back while that server is deleting it. `-kill` kills the " +
			"server in between.",
		Needs:  features{cluster.ReplicatedRows, cluster.FourTablets},
		params: []param{option("-kill", 0.5), number("BUCKET", 0, history.RowBuckets-1)},
		weight: weights{onTablets: 3},
		do:     undoMove,
	},
	{
		Name:   "delay-isr",
		Help:   "Holds back the ISR changes of all servers. Their other requests are not affected.",
		Needs:  features{cluster.ReplicatedRows},
		weight: weights{onTablets: 3},
		do:     delayISRChanges,
	},
	{
		Name: "deliver-isr",
		Help: "Sends the changes that were held back, even if their senders have given up or have been killed, " +
			"and stops delaying new ones.",
		Needs:   features{cluster.ReplicatedRows},
		weight:  weights{onTablets: 2},
		mayFail: true,
		do:      deliverISRChanges,
	},
	{
		Name: "outdated-isr",
		Help: "Lets a follower catch up, and delivers the resulting ISR changes only after it has returned with " +
			"an empty disk and cannot catch up again.",
		Needs:  features{cluster.ReplicatedRows, cluster.LinkFaults},
		params: []param{lossyTablet},
		weight: weights{onTablets: 2},
		do:     outdateISRChange,
	},

	// Reshards
	{
		Name: "crash-in-reshard",
		Help: "Takes a table of the workload `reshards` to a phase, and restarts a random tablet server, or with " +
			"`-node` the leader of the nodes. Like the next four faults, it first applies `slow` to one server.",
		Needs:   features{cluster.ReplicatedRows, cluster.LinkFaults},
		params:  []param{option("-node", 0.3), choice("waiting", "copying", "switching", "committed")},
		weight:  weights{onTablets: 6, asTrial: 6},
		mayFail: true,
		do:      inReshard(crashInReshard),
	},
	{
		Name:    "repeat-batches",
		Help:    "Makes the servers receive every batch of a reshard twice, and waits for a commit.",
		Needs:   features{cluster.ReplicatedRows, cluster.LinkFaults},
		weight:  weights{onTablets: 2},
		mayFail: true,
		do:      inReshard(repeatBatches),
	},
	{
		Name:    "delay-switch",
		Help:    "Stalls a copy that has caught up until the seal times out, and then clears all faults.",
		Needs:   features{cluster.ReplicatedRows, cluster.LinkFaults},
		weight:  weights{onTablets: 2, asTrial: 2},
		mayFail: true,
		do:      inReshard(delaySwitch),
	},
	{
		Name:    "full-source",
		Help:    "Stalls a copy, and fills a volume of its source. The reshard must give up. It then clears all faults.",
		Needs:   features{cluster.ReplicatedRows, cluster.LinkFaults},
		weight:  weights{asTrial: 6},
		mayFail: true,
		do:      inReshard(fillSource),
	},
	{
		Name:    "deaf-commit",
		Help:    "Cuts a leader off from the nodes once it has finished its copy, so that it misses the commit.",
		Needs:   features{cluster.ReplicatedRows, cluster.LinkFaults},
		weight:  weights{onTablets: 2, asTrial: 2},
		mayFail: true,
		do:      inReshard(commitDeaf),
	},

	// Trials of tablet servers
	{
		Name:   "hung-disk-stays",
		Help:   "Injects `hung-disk`. Every bucket must stay `writable`.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{lossyTablet},
		weight: weights{asTrial: 4},
		do:     staysWritable(injectIntoTablets(tabletserver.HungDisk)),
	},
	{
		Name:   "failing-disk-stays",
		Help:   "Injects `failing-disk`. Every bucket must stay `writable`.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{lossyTablet},
		weight: weights{asTrial: 3},
		do:     staysWritable(injectIntoTablets(tabletserver.FailingDisk)),
	},
	{
		Name:   "exhausted-volume-stays",
		Help:   "Injects `exhausted-volume`. Every bucket must stay `writable`.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{lossyTablet},
		weight: weights{asTrial: 3},
		do:     staysWritable(injectIntoTablets(tabletserver.ExhaustedVolume)),
	},
	{
		Name: "unreadable-record-stays",
		Help: "Injects `unreadable-record`. Every bucket must stay `writable`, and the replica must be rebuilt " +
			"within ten TTLs.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{lossyTablet},
		weight: weights{asTrial: 3},
		do:     rebuildUnreadable,
	},
	{
		Name: "firewall-stays",
		Help: "Injects `inbound-firewall`, or with `-both` partitions the server from the others. Every bucket " +
			"must stay `writable`.",
		Needs:  features{cluster.ReplicatedRows, cluster.LinkFaults},
		params: []param{option("-both", 0.5), lossyTablet},
		weight: weights{asTrial: 5},
		do:     staysWritable(raiseFirewall),
	},
	{
		Name:   "restart-behind-firewall",
		Help:   "Is like `firewall-stays`, while the server restarts and the balancer runs.",
		Needs:  features{cluster.ReplicatedRows, cluster.LinkFaults},
		params: []param{option("-both", 0.5), lossyTablet},
		weight: weights{asTrial: 2},
		do:     restartBehindFirewall,
	},
	{
		Name: "rebuild-while-trimming",
		Help: "A wiped server must catch up within ten TTLs, although its leaders trim faster than it copies " +
			"their state.",
		Needs:  features{cluster.ReplicatedRows},
		params: []param{lossyTablet},
		weight: weights{asTrial: 3},
		do:     rebuildWhileTrimming,
	},
	{
		Name: "deaf-handover",
		Help: "Cuts the leader of a bucket off from the nodes, but not from its clients, just before a planned " +
			"leader change. It then writes through the new leader, and reads from the old one.",
		Needs:  features{cluster.ReplicatedRows, cluster.LinkFaults},
		params: []param{choice("elect", "move", "drain", "stall"), number("BUCKET", 0, history.RowBuckets-1)},
		weight: weights{asTrial: 8},
		do:     handOverDeaf,
	},

	// The lake, and logs or a catalog that go back
	{
		Name: "rescale-lake",
		Help: "Rescales the tiered table, and adds a partition. With `-late`, the write to the lake times out, and " +
			"lands after the next rescale has finished.",
		Needs:   features{cluster.Lake},
		params:  []param{option("-late", 0.5)},
		weight:  weights{onTablets: 2},
		mayFail: true,
		do:      rescaleLake,
	},
	{
		Name:   "expire",
		Help:   "Lowers the retention of the tiered table until its partitions expire, with one slow server.",
		Needs:  features{cluster.Lake},
		weight: weights{asMistake: 2},
		do:     expirePartitions,
	},
	{
		Name: "drop-and-restore",
		Help: "Saves a snapshot, drops the tiered table or its partitions, and restores the snapshot. " +
			"No row may be lost, unless `-purge` purges them before the restore.",
		Needs:  features{cluster.Lake},
		params: []param{option("-purge", 0.4), choice("table", "partitions")},
		weight: weights{asMistake: 3},
		do:     dropAndRestore,
	},
	{
		Name:   "drop-and-undrop",
		Help:   "Drops the tiered table or its partitions, and undrops them. The lake must get all rows.",
		Needs:  features{cluster.Lake},
		params: []param{choice("table", "partitions")},
		weight: weights{asMistake: 2},
		do:     dropAndUndrop,
	},
	{
		Name: "renew-machines",
		Help: "Gives each tablet server a new disk by the runbook: it is removed and added again, or replaced if there " +
			"is no spare. No row may be lost, whether it is dropped or not.",
		Needs:  features{cluster.Lake},
		weight: weights{asMistake: 6},
		do:     renewMachines,
	},
	{
		Name:   "recreate-in-rescale",
		Help:   "Drops the tiered table and creates it again, while a rescale's write to the lake is in flight.",
		Needs:  features{cluster.Lake},
		weight: weights{asMistake: 2},
		do:     recreateInRescale,
	},
	{
		Name: "lose-replicas",
		Help: "Stops the given server, and later destroys the disks of all others. The operator accepts the loss " +
			"of rows, and abandons those servers.",
		Needs:  features{cluster.Lake},
		params: []param{lossyTablet},
		weight: weights{asMistake: 2},
		do:     losingRows(loseReplicas),
	},
	{
		Name:   "total-blackout",
		Help:   "Cuts the power of all servers, and starts them. With `nosync`, that loses acknowledged rows.",
		Needs:  features{cluster.Lake},
		weight: weights{asMistake: 1},
		do:     blackOutAll,
	},
	{
		Name: "revert-nodes",
		Help: "Reverts all nodes to images of one instant, which lack a table and a partition. The servers keep " +
			"`running`, are `restarted`, or are restarted with one of them `late`. `-create-first` creates " +
			"another table or partition before they return, which gets the same ID.",
		Needs:  features{cluster.Lake},
		params: []param{option("-create-first", 0.5), choice("running", "restarted", "late")},
		weight: weights{asMistake: 4},
		do:     revertNodes,
	},
	{
		Name:   "revert-apart",
		Help:   "Reverts all nodes to images that were taken one after another, within the given time.",
		Needs:  features{cluster.Lake, cluster.ThreeNodes},
		params: []param{duration("SPAN", 4*time.Second, 15*time.Second)},
		weight: weights{asMistake: 8},
		do:     revertApart,
	},
	{
		Name:   "lose-quorum",
		Help:   "Loses all nodes but one. The operator restores its state into a new Raft group.",
		Needs:  features{cluster.Lake},
		weight: weights{asMistake: 2},
		do:     loseQuorum,
	},
	{
		Name: "restore-across-reshard",
		Help: "Saves a snapshot before or during a reshard, and restores it after the commit. No row may be lost. " +
			"`-deleted` first purges the source, or shortens its grace period.",
		Needs:  features{cluster.Lake, cluster.LinkFaults},
		params: []param{option("-deleted", 0.4), savedPhase},
		weight: weights{asMistake: 4},
		do:     restoreAcrossReshard,
	},
	{
		Name: "lose-nodes-across-reshard",
		Help: "Is like `restore-across-reshard`, but loses all nodes. The operator recovers from the snapshot, " +
			"and sometimes serves the source, which gives up the later rows.",
		Needs:  features{cluster.Lake, cluster.LinkFaults},
		params: []param{option("-deleted", 0.4), savedPhase},
		weight: weights{asMistake: 3},
		do:     loseNodesAcrossReshard,
	},
	{
		Name:   "revert-across-reshard",
		Help:   "Is like `restore-across-reshard`, but reverts all nodes to images.",
		Needs:  features{cluster.Lake, cluster.LinkFaults},
		params: []param{option("-deleted", 0.4), savedPhase},
		weight: weights{asMistake: 3},
		do:     revertAcrossReshard,
	},
}
