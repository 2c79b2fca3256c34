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
	// The leader considers windowDays. It raises the count after raiseDays large ones, and lowers it after lowerDays
	// small ones.
	windowDays, raiseDays, lowerDays day = 35, 3, 34
	// faultDays is the length of a fault, which would be enough for a rescale in a new table.
	faultDays day = 7
	// An episode takes episodeDays, or longEpisodeDays if its large days must leave the window before the next one starts.
	episodeDays, longEpisodeDays = faultDays + 3, windowDays + 2
	// longEpisodes are the spike, and the shift to the low level.
	longEpisodes = 2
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
	// nextEpisode is the day on which the next episode starts.
	nextEpisode day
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
	length := day(len(episodes)+1-longEpisodes)*episodeDays + longEpisodes*longEpisodeDays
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

	y.traffic.nextEpisode = y.today + episodeDays
	y.scheduleEpisodes(y.random.Perm(len(episodes)))
}

// scheduleEpisodes schedules each episode when the previous one has started, and so has determined its length.
func (y *year) scheduleEpisodes(order []int) {
	if len(order) == 0 {
		return
	}

	y.after(y.traffic.nextEpisode-y.today, func() {
		y.traffic.nextEpisode = y.today + episodeDays
		episodes[order[0]](y)
		y.scheduleEpisodes(order[1:])
	})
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

// checkEstimate checks that today's rescale has recorded the third largest day of the window if it raised the count, and
// otherwise the second largest.
func (y *year) checkEstimate() {
	var window []int64
	for d := y.today - windowDays; d < y.today; d++ {
		if bytes := y.traffic.bytes[d]; bytes > 0 {
			window = append(window, bytes)
		}
	}
	slices.Sort(window)

	history := y.sizedTable().History
	last := history[len(history)-1]
	rank := 2
	if last.Buckets > history[len(history)-2].Buckets {
		rank = 3
	}

	size := bucketSize{got: last.Estimate.PartitionBytes, want: window[len(window)-rank]}
	if !size.isAccurate() || int(last.Estimate.Partitions) != len(window) {
		y.t.Fatalf("%s was rescaled for %+v, want number %d from the end of %v", sizedPath, last.Estimate, rank, window)
	}
	y.seen[sizeRescaled]++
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
func (y *year) shiftLevel() { y.startShift() }

// startShift returns the number of days that must be finished before the count follows.
func (y *year) startShift() day {
	tr := y.traffic
	tr.level = lowCount + highCount - tr.level

	days := raiseDays
	if tr.level == lowCount {
		days = lowerDays
		tr.nextEpisode = y.today + longEpisodeDays
	}
	tr.rescales[y.today+1+days] = true
	return days
}

// scaleDays changes the sizes of some days, starting tomorrow.
func (y *year) scaleDays(count day, factor float64) {
	for i := range count {
		y.traffic.factors[y.today+1+i] = factor
	}
}

// dip has a week of small days.
func (y *year) dip() {
	y.scaleDays(faultDays, 0.3)
	y.expect(dipIgnored, faultDays+1)
}

func (y *year) spike() {
	y.scaleDays(1, 50)
	y.expect(spikeIgnored, 2)
	y.traffic.nextEpisode = y.today + longEpisodeDays
}

// pause has a week of days without rows.
func (y *year) pause() {
	y.scaleDays(faultDays, 0)
	y.expect(emptyDaysIgnored, faultDays+1)
}

// createAhead creates a week of partitions for the future, each with a few early rows.
func (y *year) createAhead() {
	create := catalog.CreatePartitions{Table: sizedPath}
	for i := range faultDays {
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
	y.after(faultDays, func() {
		y.noteUnknownSizes(unreportedIgnored)
		y.volumes.update(func() { y.volumes.isWithheld = false })
	})
}

// silenceServers stops the reports of most servers, which keep their leases. Their last reports are of empty and
// unfinished partitions.
func (y *year) silenceServers() {
	y.volumes.update(func() { y.volumes.silence = make(chan struct{}) })
	y.after(faultDays, func() {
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
	y.after(y.startShift(), func() {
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
