package state

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

func TestNextReshardStep(t *testing.T) {
	const (
		waiting   = catalog.ReshardWaiting
		copying   = catalog.ReshardCopying
		switching = catalog.ReshardSwitching
		deadline  = 100
	)
	behind := reshardFacts{stage: catalog.CopyBehind}
	caughtUp := reshardFacts{stage: catalog.CopyCaughtUp}
	finished := reshardFacts{stage: catalog.CopyFinished}
	lost := reshardFacts{stage: catalog.CopyFinished, hasLostRows: true}
	crowded := func(facts reshardFacts) reshardFacts {
		facts.crowded = &catalog.Server{}
		return facts
	}

	for name, c := range map[string]struct {
		phase catalog.ReshardPhase
		facts reshardFacts
		now   catalog.Millis
		want  reshardStep
	}{
		"waiting":            {waiting, reshardFacts{}, deadline - 1, keepWaiting},
		"waited":             {waiting, reshardFacts{}, deadline, startCopy},
		"failed":             {catalog.ReshardFailed, reshardFacts{}, deadline, keepWaiting},
		"unreported":         {copying, reshardFacts{}, 0, keepWaiting},
		"behind":             {copying, behind, deadline, keepWaiting},
		"caught up":          {copying, caughtUp, 0, sealSource},
		"finished unsealed":  {copying, finished, 0, sealSource},
		"lost in copy":       {copying, lost, 0, restartCopy},
		"crowded":            {copying, crowded(behind), 0, giveUp},
		"crowded at the end": {copying, crowded(caughtUp), 0, sealSource},
		"switching":          {switching, crowded(caughtUp), deadline - 1, keepWaiting},
		"timed out":          {switching, caughtUp, deadline, unsealSource},
		"finished":           {switching, finished, 0, commitSwitch},
		"finished late":      {switching, finished, deadline, commitSwitch},
		"lost in switch":     {switching, lost, 0, restartCopy},
	} {
		r := catalog.Reshard{Deadline: deadline, HasFailed: c.phase == catalog.ReshardFailed}
		r.Successor.Set = c.phase == copying || c.phase == switching
		if c.phase == switching {
			r.Seal = 1
		}
		wantEqual(t, name, nextReshardStep(&r, c.facts, c.now), c.want)
	}
}

func (h *resharding) reportFreeBytes(id catalog.ServerID, free int64) {
	disk := catalog.Disk{Dir: "/data", Size: 2000, Free: free, Reserve: 100}
	h.must(syscmd.ReportServer{Server: id, Incarnation: h.incarnation(id), Disk: disk})
}

func TestReshard_GivesUpBeforeReserve(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		h.must(h.to(5))
		successor := h.reshard().Successor.V
		h.reportFreeBytes(1, 150)
		h.wantNoStep()

		h.reportFreeBytes(1, 149)
		h.step()
		wantEqual(t, "phase", h.reshard().Phase(), catalog.ReshardFailed)
		wantEqual(t, "the copy waits for a grace period", h.dropRecord(successor).IsKept(), false)
		wantEqual(t, "names the server", strings.HasPrefix(h.reshard().Setback(), "tablet server 1 had only 149"), true)
		wantEqual(t, "reported", len(h.last.StalledReshards(h.env.Wall)), 1)

		// The space that the deletion frees does not start it again.
		h.reportFreeBytes(1, 1000)
		h.sleep(60_000)
		h.wantNoStep()
		reload(t, h.last)

		h.must(h.to(3))
		wantEqual(t, "setback", h.reshard().Setback(), "")
		h.finish()
	})
}

func (h *resharding) reportFirstLog(ref catalog.BucketRef) {
	b, replicas := h.bucket(ref)
	report := syscmd.LogReport{Bucket: ref, LeaderEpoch: b.LeaderEpoch}
	h.must(
		syscmd.ReportLogs{Server: replicas[0], Incarnation: h.incarnation(replicas[0]), Logs: []syscmd.LogReport{report}},
	)
}

// restartSynced restarts a server that syncs, and has served in its last incarnation.
func (h *resharding) restartSynced(id catalog.ServerID, edit func(*syscmd.RegisterServer)) {
	h.editServer(id, func(v *catalog.Server) {
		v.Storage = catalog.StorageSynced
		v.Failover.Served = v.Incarnation
	})

	c := copying(h.restarted(id))
	c.Storage = catalog.StorageSynced
	edit(&c)
	h.must(c)
}

func revertDirectory(c *syscmd.RegisterServer) { c.Previous-- }

// A lone replica is elected without a report of its log.
func TestReshard_RestartsAfterLossOfOnlyReplica(t *testing.T) {
	crash := func(c *syscmd.RegisterServer) { c.Clean = false }
	for name, c := range map[string]struct {
		event    func(*resharding, catalog.ServerID)
		restarts uint32
	}{
		"crash without syncs": {func(h *resharding, id catalog.ServerID) {
			h.editServer(id, func(v *catalog.Server) { v.Storage = catalog.StorageLocal })
			c := copying(h.restarted(id))
			crash(&c)
			h.must(c)
		}, 1},
		"old directory":    {func(h *resharding, id catalog.ServerID) { h.restartSynced(id, revertDirectory) }, 1},
		"crash with syncs": {func(h *resharding, id catalog.ServerID) { h.restartSynced(id, crash) }, 0},
	} {
		for id := range catalog.ServerID(3) { // one of them has no bucket of the source
			t.Run(fmt.Sprint(name, "/", id), func(t *testing.T) {
				forEachSource(t, 1, func(t *testing.T, h *resharding) {
					h.must(h.to(5))
					c.event(h, id)
					h.must(StepReshard{Source: h.source})
					wantEqual(t, "restarts", h.reshard().Restarts, c.restarts)

					h.sleep(restartDelay)
					h.must(StepReshard{Source: h.source})
					h.wantNoStep()
					wantEqual(t, "phase", h.reshard().Phase(), catalog.ReshardCopying)
				})
			})
		}
	}
}

func TestReshard_RestartsAfterLossOfRows(t *testing.T) {
	crashAll := func(storage catalog.Storage) func(*resharding, catalog.BucketRef) {
		return func(h *resharding, ref catalog.BucketRef) {
			for id := range catalog.ServerID(3) {
				h.editServer(id, func(v *catalog.Server) { v.Storage = storage })
				c := copying(h.restarted(id))
				c.Clean = false
				h.must(c)
			}
			h.finishJobs()
			h.reportFirstLog(ref)
		}
	}
	revertAll := func(h *resharding, ref catalog.BucketRef) {
		for id := range catalog.ServerID(3) {
			h.restartSynced(id, revertDirectory)
		}
		h.finishJobs()
		h.reportFirstLog(ref)
	}
	acceptLoss := func(h *resharding, ref catalog.BucketRef) {
		b, replicas := h.bucket(ref)
		h.inSync(ref, b.Leader)
		other := replicas[1]
		h.must(catalog.ElectLeaders{
			Reason: catalog.ElectReplica, Buckets: []catalog.BucketRef{ref}, Server: catalog.Some(other), AcceptDataLoss: true,
		})
		h.step()
	}

	for name, c := range map[string]struct {
		event    func(*resharding, catalog.BucketRef)
		restarts uint32
	}{
		"accepted loss":       {acceptLoss, 1},
		"crash without syncs": {crashAll(catalog.StorageLocal), 1},
		"old directories":     {revertAll, 1},
		"crash with syncs":    {crashAll(catalog.StorageSynced), 0},
	} {
		for _, victim := range []string{"source", "successor"} {
			t.Run(name+"/"+victim, func(t *testing.T) {
				forEachSource(t, 3, func(t *testing.T, h *resharding) {
					h.must(h.to(5))
					object := h.source
					if victim == "successor" {
						object = h.reshard().Successor.V
					}

					c.event(h, object.Bucket(0))
					wantEqual(t, "restarts", h.reshard().Restarts, c.restarts)
				})
			})
		}
	}
}
