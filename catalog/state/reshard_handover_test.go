package state

import (
	"slices"
	"testing"

	"github.com/stavedb/stave/catalog"
	"github.com/stavedb/stave/internal/syscmd"
)

// commitTo reshards to a count, and returns the source.
func (h *resharding) commitTo(buckets int32) catalog.ObjectRef {
	h.t.Helper()
	source := h.named().ref()
	h.must(h.to(buckets))
	h.finish()
	return source
}

// purgeSource releases one source.
func (h *resharding) purgeSource(source catalog.ObjectRef) {
	h.t.Helper()
	d := h.dropRecord(source)
	h.must(catalog.Purge{Table: d.Path, Partition: d.Name, ID: catalog.Some(droppedID(d))})
}

// wantHandovers checks the sources of the handovers, and whether each is readable.
func (h *resharding) wantHandovers(sources []catalog.ObjectRef, readable ...bool) {
	h.t.Helper()
	var gotSources []catalog.ObjectRef
	var gotReadable []bool
	for _, handover := range h.named().origin().Handovers {
		gotSources = append(gotSources, handover.Source)
		gotReadable = append(gotReadable, handover.IsReadable())
	}
	wantEqual(h.t, "sources", gotSources, sources)
	wantEqual(h.t, "readable", gotReadable, readable)
}

func TestHandover_HasEndsAndStarts(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		h.must(h.to(3))
		h.reportAll(catalog.CopyCaughtUp)
		_, replicas := h.bucket(h.source.Bucket(0))
		h.inSync(h.source.Bucket(0), replicas[:2]...)
		first, _ := h.bucket(h.source.Bucket(0))
		second, _ := h.bucket(h.source.Bucket(1))

		full := h.copyReport(0, catalog.CopyFinished)
		full.Buckets[0].EndEpoch = 4
		full.Ends = []syscmd.SuccessorEnd{{Bucket: h.reshard().Successor.V.Bucket(2), End: 9}}
		h.must(full)

		empty := h.copyReport(1, catalog.CopyFinished)
		empty.Buckets[0].Copied = 0
		empty.Buckets[0].End = 0
		empty.Buckets[0].EndEpoch = catalog.UnknownEpoch
		h.must(empty)

		ends := []catalog.LogPosition{{Offset: 7, Epoch: 4}, {}}
		wantEqual(t, "handovers", h.named().origin().Handovers, []catalog.Handover{{
			Source: h.source, Ends: ends, Servers: [][]catalog.ServerID{first.ISR, second.ISR},
			Starts: []catalog.LogOffset{0, 0, 9},
		}})
		wantEqual(t, "ends for the tablet servers", h.dropRecord(h.source).Replacement.SourceEnds, ends)
	})
}

func TestHandover_FollowsReleases(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		sources := []catalog.ObjectRef{h.commitTo(3), h.commitTo(4), h.commitTo(5), h.commitTo(6)}
		h.wantHandovers(sources, true, true, true, true)

		h.purgeSource(sources[0])
		h.wantHandovers(sources, false, true, true, true)

		h.purgeSource(sources[2])
		h.wantHandovers(sources[2:], false, true)
		h.purgeSource(sources[1])
		h.wantHandovers(sources[2:], false, true)

		h.sleep(millis(defaultGracePeriod))
		h.releaseDue()
		h.wantHandovers(sources[3:], false)
	})
}

func TestHandover_WithoutGracePeriod(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		h.setGracePeriod("d.t", "0s")
		h.wantHandovers([]catalog.ObjectRef{h.commitTo(3)}, false)
		h.wantHandovers([]catalog.ObjectRef{h.commitTo(4)}, false)
	})
}

func TestHandover_ReleaseWhileSuccessorIsDropped(t *testing.T) {
	forEachSource(t, 3, func(t *testing.T, h *resharding) {
		sources := []catalog.ObjectRef{h.commitTo(3), h.commitTo(4)}
		h.must(catalog.DropTable{Table: "d.t"})
		h.finishJobs()
		h.purgeSource(sources[0])
		h.must(catalog.Undrop{Table: "d.t"})
		h.finishJobs()
		h.wantHandovers(sources, false, true)
	})
}

// The purge first rewrites the partition, and then drops it.
func TestHandover_PurgeWithExpiredSuccessor(t *testing.T) {
	h := newResharding(t, true, 3)
	h.commitTo(3)
	h.must(h.expiry())
	wantEqual(t, "purged", h.must(catalog.Purge{Table: "d.t", Partition: "p"}).Deleted, 2)
}

func TestHandover_InheritsLimitedSize(t *testing.T) {
	large := catalog.Handover{Starts: make([]catalog.LogOffset, maxEarlierHandoverBytes/8/3)}
	origin := &catalog.Origin{Handovers: slices.Repeat([]catalog.Handover{large}, 5)}
	origin.Handovers[4].Source.Table = 7

	inherited := inheritedHandovers(origin)
	wantEqual(t, "handovers", len(inherited), 2)
	wantEqual(t, "last source", inherited[1].Source.Table, 7)
}
