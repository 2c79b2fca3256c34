package lifecycle

import (
	"slices"
	"time"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/client"
	"github.com/stavedb/stave/internal/protocol/sizing"
	"github.com/stavedb/stave/internal/testing/testkit"
)

const (
	targetBytes = 1 << 30
	// The traffic alternates between two levels, which need these counts.
	lowCount, highCount int32 = 2, 4
	// majority is the number of finished days that outvote the rest of a week.
	majority day = 6
	// episodeDays lets the evidence of one episode expire before the next one starts.
	episodeDays day = 14
)

// traffic is the synthetic series of the table with a target size. It consists of episodes, each of which says when the
// count must change. On all other days, year.checkRescales fails if it does.
type traffic struct {
	table *table
	// level is the count that suits an ordinary day.
	level int32
	// factors has the size of each unusual day, relative to an ordinary one.
	factors map[day]float64
	// bytes has the sizes of the days that have been drawn.
	bytes map[day]int64
	// rescales has the days on which the leader must change the count to the level.
	rescales map[day]bool
	agenda   map[day][]func()
	// lastCreated is the last day whose partition has been checked.
	lastCreated day
}

// episodes start in the evening, when tomorrow is the last day with a partition.
var episodes = []func(*year){
	(*year).shiftLevel,
	(*year).dip,
	(*year).spike,
	(*year).pause,
	(*year).createAhead,
	(*year).withholdSizes,
	(*year).silenceServers,
	(*year).moveToEmptyReplicas,
	(*year).replaceRaftLeader,
	(*year).rescaleManually,
}

// planTraffic chooses a season for the episodes. Its days wait for keepalives, so a whole year would take twice as long.
func (y *year) planTraffic() {
	length := day(len(episodes)+1) * episodeDays
	first := y.days(1, daysPerYear-length)
	y.schedule(first, y.startTraffic)
	y.schedule(first+length, y.stopTraffic)
}

// startTraffic creates the table, and schedules the episodes in a random order.
func (y *year) startTraffic() {
	y.traffic = &traffic{
		table: y.createSizedTable(lowCount, targetBytes), level: lowCount,
		factors: map[day]float64{}, bytes: map[day]int64{}, rescales: map[day]bool{}, agenda: map[day][]func(){},
	}
	y.tables = append(y.tables, y.traffic.table)
	y.checkNewPartition()

	for i, episode := range y.random.Perm(len(episodes)) {
		y.after(day(i+1)*episodeDays, func() { episodes[episode](y) })
	}
}

func (y *year) stopTraffic() {
	testkit.NoError(y.t, y.admin.DropTable(y.ctx, sizedPath))
	y.tables = slices.Clone(y.rowTables)
	y.traffic = nil
	settle()
}

// after schedules a step of an episode.
func (y *year) after(days day, step func()) {
	y.traffic.agenda[y.today+days] = append(y.traffic.agenda[y.today+days], step)
}

// expect records an outcome once the checks have passed for some more days.
func (y *year) expect(o outcome, days day) { y.after(days, func() { y.seen[o]++ }) }

// dayBytes returns the final size of a day's partition. An ordinary day fills 90 to 99% of the target.
func (y *year) dayBytes(d day) int64 {
	tr := y.traffic
	if _, ok := tr.bytes[d]; !ok {
		factor, isUnusual := tr.factors[d]
		if !isUnusual {
			factor = 1
		}
		fill := 0.9 + 0.09*y.random.Float64()
		tr.bytes[d] = int64(factor * fill * float64(tr.level) * targetBytes)
	}
	return tr.bytes[d]
}

// checkNewPartition checks that tomorrow's partition has the count that is due today.
func (y *year) checkNewPartition() {
	tr := y.traffic
	if tr == nil {
		return
	}
	if tr.rescales[y.today] {
		tr.table.buckets = tr.level
	}

	tomorrow := y.today + 1
	p := y.awaitPartition(tomorrow)
	if tomorrow > tr.lastCreated && p.Buckets != tr.table.buckets {
		y.t.Fatalf("%s/%s has %d buckets, want %d; %+v", sizedPath, p.Name, p.Buckets, tr.table.buckets, y.review())
	}
	tr.lastCreated = max(tr.lastCreated, tomorrow)

	if tr.rescales[y.today] {
		y.checkEstimate()
	}
}

func (y *year) review() sizing.Review {
	return testkit.Must(y.node().Sizes().Table(y.ctx, y.traffic.table.id))(y.t).Review
}

// checkEstimate checks that today's rescale has recorded the median of the last week.
func (y *year) checkEstimate() {
	const daysPerWeek = 7
	var week []int64
	for d := y.today - daysPerWeek; d < y.today; d++ {
		week = append(week, y.traffic.bytes[d])
	}

	history := y.sizedTable().History
	estimate := history[len(history)-1].Estimate
	size := bucketSize{got: estimate.PartitionBytes, want: median(week)}
	if !size.isAccurate() || estimate.Partitions != daysPerWeek {
		y.t.Fatalf("%s was rescaled for %+v, want the median of %v", sizedPath, estimate, week)
	}
	y.seen[sizeRescaled]++
}

func median(values []int64) int64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}

// runTraffic is the last step of a day.
func (y *year) runTraffic() {
	if y.traffic == nil {
		return
	}

	for _, step := range y.traffic.agenda[y.today] {
		step()
	}
	y.finishDay(y.dayBytes(y.today), y.dayBytes(y.today+1))
}

// shiftLevel doubles or halves the traffic from tomorrow on.
func (y *year) shiftLevel() {
	y.traffic.level = lowCount + highCount - y.traffic.level
	y.traffic.rescales[y.today+1+majority] = true
}

// scaleDays changes the sizes of some days, starting tomorrow.
func (y *year) scaleDays(count day, factor float64) {
	for i := range count {
		y.traffic.factors[y.today+1+i] = factor
	}
}

// dip has one small day less than a majority. The next day's unfinished partition is small too.
func (y *year) dip() {
	y.scaleDays(majority-1, 0.3)
	y.expect(unfinishedIgnored, majority)
}

func (y *year) spike() {
	y.scaleDays(1, 50)
	y.expect(spikeIgnored, 2)
}

// pause has a majority of days without rows.
func (y *year) pause() {
	y.scaleDays(majority+1, 0)
	y.expect(emptyDaysIgnored, majority+2)
}

// createAhead creates a majority of partitions for the future, each with a few early rows.
func (y *year) createAhead() {
	create := catalog.CreatePartitions{Table: sizedPath}
	for i := range majority + 1 {
		d := y.today + 2 + i
		create.Specs = append(create.Specs, catalog.PartitionSpec{{Key: "dt", Value: d.String()}})
		y.volumes.set(d, 1000)
		y.traffic.lastCreated = d
	}

	testkit.Must(y.admin.Do(y.ctx, create))(y.t)
	y.expect(aheadIgnored, 1)
}

// withholdSizes leaves at least half of each partition unreported.
func (y *year) withholdSizes() {
	y.volumes.update(func() { y.volumes.isWithheld = true })
	y.after(majority+1, func() {
		y.noteUnknownSizes(unreportedIgnored)
		y.volumes.update(func() { y.volumes.isWithheld = false })
	})
}

// silenceServers stops the reports of most servers, which keep their leases. Their last reports are of empty and
// unfinished partitions.
func (y *year) silenceServers() {
	y.volumes.update(func() { y.volumes.silence = make(chan struct{}) })
	y.after(majority+1, func() {
		y.noteUnknownSizes(silenceIgnored)
		y.volumes.update(func() {
			close(y.volumes.silence)
			y.volumes.silence = nil
		})
	})
}

func (y *year) noteUnknownSizes(o outcome) {
	if slices.ContainsFunc(y.readSizes(), func(b bucketSize) bool { return b.got == sizing.Unknown }) {
		y.seen[o]++
	}
}

// moveToEmptyReplicas moves all buckets but the first of each partition to servers that are slow to open them.
func (y *year) moveToEmptyReplicas() {
	y.awaitSizes()
	y.volumes.update(func() {
		y.volumes.loading = make(chan struct{})
		y.volumes.blockedLeads = 0
	})

	var reassign catalog.Reassign
	for _, b := range y.readSizes() {
		if b.bucket.Bucket > 0 {
			neighbor := b.leader ^ 1 // it is in the same rack, so it is live too
			reassign.Moves = append(reassign.Moves, catalog.Move{Bucket: b.bucket, To: []catalog.ServerID{neighbor}})
		}
	}
	testkit.Must(y.admin.Do(y.ctx, reassign))(y.t)
	sizePoller.Await(y.t, "the new leaders", func() (isLoading bool) {
		y.volumes.update(func() { isLoading = y.volumes.blockedLeads >= len(reassign.Moves) })
		return isLoading
	})

	time.Sleep(serverTTL) // a wrong size would be reported within this time
	for _, b := range y.readSizes() {
		if !b.isAccurate() && b.got != sizing.Unknown {
			y.t.Fatalf("while it is being opened, %s", b)
		}
	}

	y.volumes.update(func() {
		close(y.volumes.loading)
		y.volumes.loading = nil
	})
	y.seen[emptyReplicaIgnored]++
}

// replaceRaftLeader restarts the node just before a rescale, which then depends on sizes that were sent again.
func (y *year) replaceRaftLeader() {
	y.shiftLevel()
	y.after(majority, func() {
		term := y.node().Status().Term
		y.cluster.Restart("n1")
		y.cluster.WaitReady()
		if y.node().Status().Term > term {
			y.expect(sizesResent, 1)
		}
	})
}

// rescaleManually sets a count that is too high. It must last until three partitions with it are finished.
func (y *year) rescaleManually() {
	const finished = 3
	tr := y.traffic
	tr.table.buckets = 2 * tr.level
	testkit.Must(y.admin.Rescale(y.ctx, client.Rescale{Table: sizedPath, Buckets: tr.table.buckets}))(y.t)

	days := tr.lastCreated + 1 + finished - y.today
	tr.rescales[y.today+days] = true
	y.expect(manualCountKept, days)
}
